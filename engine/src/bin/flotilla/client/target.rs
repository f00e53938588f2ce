//! The numbers of databases, as flags and lines of exports give them.

use flotilla::server::resp::DATABASES;

/// Parses the number of a database.
pub fn db_number(text: &str) -> Result<u8, String> {
    check_db(text.trim().parse().map_err(|_| "write a number, from 0 to 15".to_owned())?)
}

/// The number, if there is such a database.
pub fn check_db(number: u32) -> Result<u8, String> {
    let known = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    let last = DATABASES - 1;
    known
        .ok_or_else(|| format!("there is no database {number}: Flotilla has databases 0 to {last}"))
}
