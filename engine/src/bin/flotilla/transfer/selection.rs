//! Which keys to read: all, or those with a prefix, in all databases or in one.

use flotilla::server::process::Failure;
use flotilla::server::resp::split_stored_key;
use flotilla::splits::parse_key;

/// Keys with a prefix.
#[derive(Debug, PartialEq, Eq)]
pub struct Selection {
    /// `None`: in all databases.
    db: Option<u8>,
    prefix: Vec<u8>,
}

impl Selection {
    /// Selects the keys that begin with `prefix`, which has `\xNN` escapes. If `db` is `None` and
    /// `prefix` begins with the stored prefix of a database, only that database is selected.
    pub fn new(prefix: &str, db: Option<u8>) -> Result<Selection, Failure> {
        let prefix = parse_key(prefix).map_err(Failure::usage)?;
        Ok(match (split_stored_key(&prefix), db) {
            ((stored @ 1.., rest), None) => Selection { db: Some(stored), prefix: rest.to_vec() },
            _ => Selection { db, prefix: prefix.to_vec() },
        })
    }

    /// True if the selection contains `key` of database `db`.
    pub fn has(&self, db: u8, key: &[u8]) -> bool {
        self.db.is_none_or(|only| only == db) && key.starts_with(&self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_for_all_databases_or_names_one() {
        let select = |prefix, db| Selection::new(prefix, db).unwrap();
        let all = select("a", None);
        assert!(all.has(0, b"ab") && all.has(7, b"a") && !all.has(0, b"b"));
        assert!(select("", Some(1)).has(1, b"b") && !select("", Some(1)).has(0, b"b"));
        assert_eq!(select("\\xff\\xffredis\\x01a", None), select("a", Some(1)));
    }
}
