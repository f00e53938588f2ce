//! Encrypted files: backups, and exports.
//!
//! The content is split into pieces. Each is encrypted and authenticated (AES-256-GCM) with its
//! number and a flag for the last piece, so none can be changed, moved or left out. Each file has
//! its own key, derived from the secret with PBKDF2, which slows down password guessing, and then
//! with HKDF. The files of a folder share the PBKDF2 result. `docs/internals/formats/backup.md`
//! specifies the format.
//!
//! What is absent: encryption of data directories.

use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, pbkdf2};
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};

/// The first bytes of an encrypted file.
const MAGIC: &[u8; 16] = b"FLOTILLA SECRET\n";

/// The version of the encrypted file format.
const VERSION: u32 = 1;

/// PBKDF2 iterations for new files.
const ITERATIONS: u32 = 600_000;

/// Most PBKDF2 iterations accepted in a file's header, so that a forged count cannot keep a process
/// busy.
const ITERATIONS_MAX: u32 = 10_000_000;

const PIECE_BYTES: usize = 64 << 10;
const SALT_BYTES: usize = 16;
const HEADER_BYTES: usize = 4 + 4 + 2 * SALT_BYTES;

type Salt = [u8; SALT_BYTES];

/// The secrets of this process.
static SECRETS: Mutex<Vec<Secret>> = Mutex::new(Vec::new());

/// See [`refuse_plain`].
static REFUSES_PLAIN: AtomicBool = AtomicBool::new(false);

struct Secret {
    text: Vec<u8>,
    /// Cached PBKDF2 results for this secret: salt, iterations and key.
    derived: Vec<(Salt, u32, [u8; 32])>,
}

impl Secret {
    fn derive(&mut self, salt: Salt, iterations: u32) -> [u8; 32] {
        let known =
            self.derived.iter().find(|(known, count, _)| (*known, *count) == (salt, iterations));
        if let Some((.., key)) = known {
            return *key;
        }
        let (mut key, count) = ([0; 32], NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN));
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, count, &salt, &self.text, &mut key);
        self.derived.push((salt, iterations, key));
        key
    }
}

/// Lets this process read files that are encrypted with this secret: a password, or the content of a key file. New ones are
/// encrypted with the last secret that was given.
pub fn use_secret(secret: &[u8]) {
    let mut secrets = SECRETS.lock();
    let known = secrets.iter().position(|known| known.text == secret);
    let secret = match known {
        Some(at) => secrets.remove(at),
        None => Secret { text: secret.to_vec(), derived: Vec::new() },
    };
    secrets.push(secret);
}

/// Makes this process read only backups and exports that are encrypted with one of its
/// [secrets](use_secret). Only encrypted files are authenticated: anyone with write access to their
/// location can put a plain file there.
pub fn refuse_plain() {
    REFUSES_PLAIN.store(true, Ordering::Relaxed);
}

/// Derives a file's AES key from the PBKDF2 result and the file's salt, with HKDF.
fn file_key(derived: &[u8; 32], salt: &Salt) -> LessSafeKey {
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(derived);
    let key = secret.expand(&[b"flotilla file"], &AES_256_GCM).expect("one key is short enough");
    LessSafeKey::new(UnboundKey::from(key))
}

/// A file's key and the number of its next piece, from which the nonce is made.
struct PieceCounter {
    key: LessSafeKey,
    next: u64,
}

impl PieceCounter {
    fn nonce(&self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.next.to_be_bytes());
        nonce[11] = u8::from(is_last);
        Nonce::assume_unique_for_key(nonce)
    }
}

/// A writer that encrypts. Call [`Encrypted::finish`] at the end, or readers treat the file as
/// truncated.
pub struct Encrypted<W> {
    out: W,
    pieces: PieceCounter,
    piece: Vec<u8>,
}

impl<W: Write> Encrypted<W> {
    /// Starts an encrypted file by writing its header to `out`.
    ///
    /// # Errors
    ///
    /// IO errors of `out`, and [`ErrorKind::InvalidInput`] if no [secret](use_secret) was given.
    pub fn new(mut out: W) -> io::Result<Encrypted<W>> {
        let salt: Salt = rand::random();
        let (slow_salt, derived) = {
            let mut secrets = SECRETS.lock();
            let Some(secret) = secrets.last_mut() else {
                return Err(io::Error::new(
                    ErrorKind::InvalidInput,
                    "no secret was given to encrypt with",
                ));
            };
            // Reuse the PBKDF2 salt, so that a reader of the folder runs PBKDF2 only once.
            let known = secret.derived.iter().find(|(_, count, _)| *count == ITERATIONS);
            let slow_salt = known.map_or_else(rand::random, |(salt, ..)| *salt);
            (slow_salt, secret.derive(slow_salt, ITERATIONS))
        };
        out.write_all(MAGIC)?;
        out.write_all(&VERSION.to_le_bytes())?;
        out.write_all(&ITERATIONS.to_le_bytes())?;
        out.write_all(&slow_salt)?;
        out.write_all(&salt)?;
        let pieces = PieceCounter { key: file_key(&derived, &salt), next: 0 };
        Ok(Encrypted { out, pieces, piece: Vec::with_capacity(PIECE_BYTES) })
    }

    fn write_piece(&mut self, is_last: bool) -> io::Result<()> {
        let nonce = self.pieces.nonce(is_last);
        let sealed = self.pieces.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut self.piece);
        sealed.map_err(|_| io::Error::other("a piece cannot be encrypted"))?;
        self.pieces.next += 1;
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        Ok(())
    }

    /// Writes the last piece, flushes, and returns the inner writer.
    ///
    /// # Errors
    ///
    /// IO errors of the inner writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_piece(true)?;
        self.out.flush()?;
        Ok(self.out)
    }
}

impl<W: Write> Write for Encrypted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Buffer a full piece until more bytes follow, because the last piece must be flagged as
        // such.
        if self.piece.len() == PIECE_BYTES && !bytes.is_empty() {
            self.write_piece(false)?;
        }
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// Flushes the inner writer, but does not write the buffered piece.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// True if the file is encrypted.
pub(crate) fn is_encrypted(file: impl Read) -> io::Result<bool> {
    let mut first = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut first)?;
    Ok(first == MAGIC)
}

/// The content of `input`, decrypted if it is encrypted.
///
/// # Errors
///
/// IO errors of `input`, and [`ErrorKind::PermissionDenied`] if no [secret](use_secret) fits, or if
/// the input is not encrypted and [`refuse_plain`] was called.
pub fn decrypted(input: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    decrypt(input, !REFUSES_PLAIN.load(Ordering::Relaxed))
}

/// Like `decrypted`, but accepts a plain file even after `refuse_plain`. Only for deciding which
/// file to read.
pub(crate) fn unauthenticated(input: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    decrypt(input, true)
}

fn decrypt(mut input: impl Read + 'static, accepts_plain: bool) -> io::Result<Box<dyn Read>> {
    let mut first = Vec::new();
    (&mut input).take(MAGIC.len() as u64).read_to_end(&mut first)?;
    if first != MAGIC {
        if !accepts_plain {
            let text = "it is not encrypted, so the secret does not prove where it comes from: if you trust it, add \
                        --allow-plain";
            return Err(io::Error::new(ErrorKind::PermissionDenied, text));
        }
        return Ok(Box::new(Cursor::new(first).chain(input)));
    }
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    let salt = |at: usize| -> Salt { header[at..at + SALT_BYTES].try_into().expect("a salt") };
    if number(0) != VERSION || number(4) > ITERATIONS_MAX {
        let text = "it is encrypted in a way that this release does not know: use a newer one";
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    let mut reader =
        DecryptingReader { input, pieces: None, piece: Vec::new(), at: 0, is_over: false };
    reader.read_raw()?;
    let mut secrets = SECRETS.lock();
    for secret in secrets.iter_mut().rev() {
        let key = file_key(&secret.derive(salt(8), number(4)), &salt(8 + SALT_BYTES));
        let (raw, mut pieces) = (reader.piece.clone(), PieceCounter { key, next: 0 });
        if reader.open_piece(&mut pieces).is_ok() {
            reader.pieces = Some(pieces);
            return Ok(Box::new(reader));
        }
        reader.piece = raw;
    }
    let text = match secrets.is_empty() {
        true => "it is encrypted: give the secret (--secret-file)",
        false => "it is encrypted with another secret, or damaged at its beginning",
    };
    Err(io::Error::new(ErrorKind::PermissionDenied, text))
}

struct DecryptingReader<R> {
    input: R,
    pieces: Option<PieceCounter>,
    /// The current piece, decrypted.
    piece: Vec<u8>,
    /// The read position in `piece`.
    at: usize,
    /// True if `piece` is the file's last piece.
    is_over: bool,
}

impl<R: Read> DecryptingReader<R> {
    /// Reads the next piece without decrypting it.
    fn read_raw(&mut self) -> io::Result<()> {
        self.piece.clear();
        self.at = 0;
        let bytes = (PIECE_BYTES + AES_256_GCM.tag_len()) as u64;
        (&mut self.input).take(bytes).read_to_end(&mut self.piece).map(drop)
    }

    /// Decrypts the piece that was read.
    fn open_piece(&mut self, pieces: &mut PieceCounter) -> io::Result<()> {
        let is_short = self.piece.len() < PIECE_BYTES + AES_256_GCM.tag_len();
        // Try the likelier last-piece flag first: a short piece is the last, and a full piece
        // usually is not.
        for is_last in [is_short, !is_short] {
            let (mut piece, nonce) = (self.piece.clone(), pieces.nonce(is_last));
            if let Ok(opened) = pieces.key.open_in_place(nonce, Aad::empty(), &mut piece) {
                let bytes = opened.len();
                piece.truncate(bytes);
                (self.piece, self.is_over) = (piece, is_last);
                pieces.next += 1;
                return Ok(());
            }
        }
        Err(match is_short {
            true => ErrorKind::UnexpectedEof.into(),
            false => io::Error::new(ErrorKind::InvalidData, "a piece is damaged"),
        })
    }
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.piece.len() {
            if self.is_over || out.is_empty() {
                return Ok(0);
            }
            self.read_raw()?;
            let mut pieces = self.pieces.take().expect("it is set before the first read");
            let opened = self.open_piece(&mut pieces);
            self.pieces = Some(pieces);
            opened.inspect_err(|_| self.piece.clear())?;
        }
        let count = out.len().min(self.piece.len() - self.at);
        out[..count].copy_from_slice(&self.piece[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        decrypted(Cursor::new(bytes))?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn content_is_whole_or_refused() {
        use_secret(b"a secret");
        for bytes in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES] {
            let content: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            let mut out = Encrypted::new(Vec::new()).unwrap();
            out.write_all(&content).unwrap();
            let file = out.finish().unwrap();
            assert!(read(file.clone()).unwrap() == content, "{bytes}");
            // Truncate at the end of a piece, within a piece, and within the header.
            let header = MAGIC.len() + HEADER_BYTES;
            let piece = PIECE_BYTES + AES_256_GCM.tag_len();
            let cuts = [file.len() - 1, header + piece, header + 2 * piece, header, header - 1];
            for cut in cuts.into_iter().filter(|cut| *cut < file.len()) {
                let kind = read(file[..cut].to_vec()).unwrap_err().kind();
                let expected = [ErrorKind::UnexpectedEof, ErrorKind::PermissionDenied];
                assert!(expected.contains(&kind), "{bytes} cut at {cut}: {kind}");
            }
            for at in [header - 1, header, file.len() / 2, file.len() - 1] {
                let mut bad = file.clone();
                bad[at.min(file.len() - 1)] ^= 1;
                assert!(read(bad).is_err(), "{bytes} changed at {at}");
            }
        }
    }

    #[test]
    fn pieces_cannot_change_places() {
        use_secret(b"a secret");
        let mut out = Encrypted::new(Vec::new()).unwrap();
        out.write_all(&vec![7; 3 * PIECE_BYTES]).unwrap();
        let mut file = out.finish().unwrap();
        let (start, piece) = (MAGIC.len() + HEADER_BYTES, PIECE_BYTES + AES_256_GCM.tag_len());
        let (first, second) = file[start..start + 2 * piece].split_at_mut(piece);
        first.swap_with_slice(second);
        assert!(read(file).is_err());
    }

    #[test]
    fn other_files_are_read_as_they_are() {
        for content in [&b""[..], b"FLOTILLA", b"FLOTILLA BACKUP\n and more"] {
            assert_eq!(read(content.to_vec()).unwrap(), content);
        }
    }
}
