//! Reads the end of a certificate's validity, its issuer and its subject (RFC 5280, section 4.1), for warnings and metrics.
//!
//! rustls does not expose them, and a parser of whole certificates would add 23 crates to every program.
//!
//! What is absent: any decision about trust. rustls verifies certificates, and their times, by itself.

use std::time::{Duration, SystemTime};

/// Tags of DER.
const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;

/// The contents of the fields `issuer`, `validity` and `subject` of a certificate in DER.
fn fields(mut certificate: &[u8]) -> Option<[&[u8]; 3]> {
    let mut signed = take(&mut certificate, SEQUENCE)?;
    let mut fields = take(&mut signed, SEQUENCE)?;
    // The version field is optional: version 1 certificates lack it.
    take(&mut fields, VERSION);
    // Skip the serial number and the signature algorithm.
    for tag in [INTEGER, SEQUENCE] {
        take(&mut fields, tag)?;
    }
    let mut next = || take(&mut fields, SEQUENCE);
    Some([next()?, next()?, next()?])
}

/// The encoded issuer and subject of a certificate in DER. `None` if the certificate is malformed.
pub(super) fn issuer_and_subject(certificate: &[u8]) -> Option<(&[u8], &[u8])> {
    fields(certificate).map(|[issuer, _, subject]| (issuer, subject))
}

/// The field `notAfter` of a certificate in DER. `None` if that is malformed, or before 1970.
pub(super) fn expiry(certificate: &[u8]) -> Option<SystemTime> {
    let [_, mut validity, _] = fields(certificate)?;
    take(&mut validity, UTC_TIME).or_else(|| take(&mut validity, GENERALIZED_TIME))?;
    let (year, rest) = match take(&mut validity, UTC_TIME) {
        Some(time) => {
            let (year, rest) = time.split_at_checked(2)?;
            (number(year).map(|year| year + if year < 50 { 2000 } else { 1900 })?, rest)
        }
        None => {
            let (year, rest) = take(&mut validity, GENERALIZED_TIME)?.split_at_checked(4)?;
            (number(year)?, rest)
        }
    };
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds(year, rest)?))
}

/// Removes the first element of `input` and returns its content, if it is complete and has this tag.
fn take<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (first, rest) = input.strip_prefix(&[tag])?.split_first()?;
    let (length, rest) = match *first {
        short @ ..=0x7f => (usize::from(short), rest),
        long @ 0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(long - 0x80))?;
            (bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(content)
}

fn number(digits: &[u8]) -> Option<u64> {
    let add =
        |number: u64, digit: &u8| Some(number * 10 + u64::from(char::from(*digit).to_digit(10)?));
    digits.iter().try_fold(0, add)
}

/// Seconds since 1970 at the time `MMDDhhmmssZ` of `year`.
fn seconds(year: u64, time: &[u8]) -> Option<u64> {
    let digits = time.strip_suffix(b"Z").filter(|digits| digits.len() == 10)?;
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| number(&digits[at..at + 2]));
    let (month, day, hour, minute, second) = (month?, day?, hour?, minute?, second?);
    let leap_years_to = |year: u64| year / 4 - year / 100 + year / 400;
    let days_before = year.checked_sub(1970)? * 365 + leap_years_to(year - 1) - leap_years_to(1969);
    let february = 28 + leap_years_to(year) - leap_years_to(year - 1);
    let months = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let month = usize::try_from(month.checked_sub(1)?).ok()?;
    let is_valid =
        (1..=*months.get(month)?).contains(&day) && hour < 24 && minute < 60 && second < 60;
    let days = days_before + months[..month].iter().sum::<u64>() + day;
    is_valid.then(|| (((days - 1) * 24 + hour) * 60 + minute) * 60 + second)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    fn certificate(key: &KeyPair, ends_after: Duration) -> Vec<u8> {
        let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
        params.not_after = date_time_ymd(1970, 1, 1) + ends_after;
        params.self_signed(key).unwrap().der().to_vec()
    }

    /// Years have four digits from 2050 on; 2000 is a leap year, 2100 is none.
    #[test]
    fn the_end_of_a_certificate_is_read_to_the_second() {
        let key = KeyPair::generate().unwrap();
        let borders = [951_782_400, 2_524_607_999, 2_524_608_000, 4_107_542_400, 253_402_300_799];
        for seconds in (0..500).map(|step| step * 9_999_991).chain(borders) {
            let after = Duration::from_secs(seconds);
            assert_eq!(expiry(&certificate(&key, after)), Some(SystemTime::UNIX_EPOCH + after));
        }
    }

    #[test]
    fn a_malformed_certificate_causes_no_panic() {
        let sound = certificate(&KeyPair::generate().unwrap(), Duration::from_secs(1 << 31));
        for at in 0..sound.len() {
            assert_eq!(expiry(&sound[..at]), None);
            for byte in [0, b'0', b'9', 0x80, 0x83, 0xff] {
                let mut changed = sound.clone();
                changed[at] = byte;
                expiry(&changed);
            }
        }
        for time in [
            "0229000000Z",
            "0001000000Z",
            "1301000000Z",
            "0100000000Z",
            "0101240000Z",
            "0101000000",
        ] {
            assert_eq!(seconds(2027, time.as_bytes()), None, "{time}");
        }
    }
}
