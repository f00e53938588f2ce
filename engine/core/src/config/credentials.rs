//! Reads the files with which a node protects its ports: certificates, and passwords.
//!
//! Certificates and passwords are reloaded every few seconds by the code that uses them.

use crate::error::quoted_os_error;
use flotilla_router::transport::access::Password;
use flotilla_router::transport::tls::{AUTHORITIES, CERTIFICATE, CertsError, Contents, KEY, Tls};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Maximum size of a certificate or password file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Uses the certificates in `folder` for a node of `cluster`; see [`Tls::new`].
///
/// # Errors
///
/// A text that names the file and says what to do.
pub fn certificates(folder: &Path, cluster: &str, permits_plain: bool) -> Result<Tls, String> {
    let (folder, place) = (folder.to_owned(), folder.to_owned());
    let read = move || {
        // Refuse a world-readable renewed key now, since the next start would refuse it.
        if exposure(&folder.join(KEY)) == Exposure::Fixable {
            return Err(CertsError { file: KEY, problem: readable_by_all(&folder.join(KEY)) });
        }
        Ok(Contents {
            authorities: read_certs(&folder, AUTHORITIES)?,
            certificate: read_certs(&folder, CERTIFICATE)?,
            key: read_certs(&folder, KEY)?,
        })
    };
    check_privacy(&place.join(KEY))?;
    warn_if_exposed(&place.join(KEY));
    Tls::new(Arc::new(read), cluster, permits_plain).map_err(|error| explain(&place, &error))
}

/// Reads the file of certificate authorities in `folder`, which need not contain the other TLS
/// files.
///
/// # Errors
///
/// As [`certificates`].
pub fn authorities(folder: &Path) -> Result<Vec<u8>, String> {
    read_certs(folder, AUTHORITIES).map_err(|error| explain(folder, &error))
}

/// Reads a client's TLS files from `folder`: the trusted authorities, and a certificate if there is
/// one whose key this process can read.
///
/// # Errors
///
/// As [`certificates`].
pub fn of_client(folder: &Path) -> Result<Contents, String> {
    let own = |file| read(&folder.join(file)).unwrap_or_default();
    let (mut certificate, key) = (own(CERTIFICATE), own(KEY));
    if key.is_empty() {
        certificate.clear();
    }
    Ok(Contents { authorities: authorities(folder)?, certificate, key })
}

/// Formats a certificate error for the user, with the path in `folder` and advice.
pub fn explain(folder: &Path, error: &CertsError) -> String {
    let (path, problem) = (folder.join(error.file), &error.problem);
    let (path, folder) = (path.display(), folder.display());
    let advice = match error.file {
        _ if quoted_os_error(problem)
            .is_some_and(|it| it.kind() == io::ErrorKind::PermissionDenied) =>
        {
            format!("give the folder to the user of this process: chown -R USER {folder}")
        }
        AUTHORITIES => format!(
            "copy it from where the cluster's authority was created, or create one with `flotilla cert ca --certs {folder}`"
        ),
        _ => format!(
            "create certificate and key with `flotilla cert node --certs AUTHORITY --out {folder}`, where AUTHORITY is \
             the folder with ca.key"
        ),
    };
    format!("{path} {problem}: {advice}")
}

fn read_certs(folder: &Path, file: &'static str) -> Result<Vec<u8>, CertsError> {
    let failed =
        |error: io::Error| CertsError { file, problem: format!("cannot be read: {error}") };
    read(&folder.join(file)).map_err(failed)
}

/// Reads the passwords in `file`, one per line.
///
/// # Errors
///
/// The operating system's error, or [`io::ErrorKind::InvalidData`] if the file has no password.
pub fn password(file: &Path) -> io::Result<Password> {
    warn_if_exposed(file);
    let file = file.to_owned();
    Password::new(Arc::new(move || read_passwords(&file)))
}

/// Reads the secret for backup encryption from `file`: the whole content, without a trailing line
/// break.
///
/// # Errors
///
/// As [`password`].
pub fn secret(file: &Path) -> io::Result<Vec<u8>> {
    check_privacy(file).map_err(io::Error::other)?;
    warn_if_exposed(file);
    let mut secret = read(file)?;
    for end in [b'\n', b'\r'] {
        secret.pop_if(|last| *last == end);
    }
    if secret.is_empty() {
        let text = "the file is empty: write a password into it, or 32 random bytes";
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(secret)
}

/// The non-empty lines of a password file.
///
/// # Errors
///
/// As [`password`].
pub fn password_lines(file: &Path) -> io::Result<Vec<Vec<u8>>> {
    warn_if_exposed(file);
    read_passwords(file)
}

/// Logs nothing, since a node calls it every few seconds.
fn read_passwords(file: &Path) -> io::Result<Vec<Vec<u8>>> {
    check_privacy(file).map_err(io::Error::other)?;
    let text = read(file)?;
    if text.contains(&0) {
        let text = "the file is not UTF-8 text: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    // Windows editors add a byte order mark and carriage returns.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
    let lines = text.split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let passwords: Vec<_> = lines.filter(|line| !line.is_empty()).map(<[u8]>::to_vec).collect();
    if passwords.is_empty() {
        let text = "the file is empty: write a password into it";
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(passwords)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::metadata(path)?.len();
    if bytes > FILE_BYTES_MAX {
        let text = format!("it has {bytes} bytes, and at most {FILE_BYTES_MAX} are read");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    std::fs::read(path)
}

/// Whether a secret file is world-readable.
#[derive(PartialEq, Eq)]
enum Exposure {
    Private,
    /// World-readable, and this process could change the file's mode.
    Fixable,
    /// World-readable, and this process cannot change that. Mounted secrets often have such modes,
    /// on file systems that only the container sees.
    Unfixable,
}

/// Refuses a world-readable secret file of this process's user on a writable mount.
fn check_privacy(secret: &Path) -> Result<(), String> {
    match exposure(secret) {
        Exposure::Fixable => Err(format!("{} {}", secret.display(), readable_by_all(secret))),
        Exposure::Private | Exposure::Unfixable => Ok(()),
    }
}

/// A warning if `secret` is world-readable and is accepted all the same.
#[doc(hidden)]
pub fn exposure_warning(secret: &Path) -> Option<&'static str> {
    (exposure(secret) == Exposure::Unfixable).then_some(
        "every user of this machine can read this secret: unless only a container sees it, give it to the user of this \
         process with mode 600, or to that user's group with mode 640",
    )
}

fn warn_if_exposed(secret: &Path) {
    if let Some(warning) = exposure_warning(secret) {
        tracing::warn!(file = %secret.display(), "{warning}");
    }
}

fn readable_by_all(secret: &Path) -> String {
    format!("can be read by every user of this machine: chmod 600 {}", secret.display())
}

#[cfg(unix)]
fn exposure(secret: &Path) -> Exposure {
    use std::os::unix::fs::MetadataExt;
    const OTHERS_READ: u32 = 0o004;
    let found = std::fs::metadata(secret).ok().filter(|found| found.mode() & OTHERS_READ != 0);
    let Some(found) = found else { return Exposure::Private };
    let is_writable = rustix::fs::statvfs(secret)
        .is_ok_and(|mount| !mount.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY));
    match is_writable && found.uid() == rustix::process::geteuid().as_raw() {
        true => Exposure::Fixable,
        false => Exposure::Unfixable,
    }
}

#[cfg(not(unix))]
fn exposure(_: &Path) -> Exposure {
    Exposure::Private
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}old one\r\nnew\n\n").unwrap();
        let password = super::password(file.path()).unwrap();
        assert!(password.is(b"old one") && password.is(b"new"));
        for wrong in [&b""[..], b"old", b"new\n", b"NEW"] {
            assert!(!password.is(wrong));
        }
        std::fs::write(file.path(), b"\xff\xfeo\0p\0").unwrap();
        assert!(super::password(file.path()).unwrap_err().to_string().contains("UTF-8"));
        std::fs::write(file.path(), "\n").unwrap();
        let empty = super::password(file.path()).unwrap_err();
        assert_eq!(empty.kind(), io::ErrorKind::InvalidData);
    }
}
