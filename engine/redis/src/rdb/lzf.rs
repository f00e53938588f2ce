//! Decompression of LZF, in which runs of literal bytes alternate with references to earlier output.

/// Three bytes give at most 264.
pub const EXPANSION_MAX: usize = 88;

/// Decompresses `input`; `None` unless that gives exactly `length` bytes.
pub fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(control) = input.split_off_first().map(|byte| usize::from(*byte)) {
        if control < 32 {
            out.extend_from_slice(input.split_off(..control + 1)?);
        } else {
            let more = if control >> 5 == 7 { *input.split_off_first()? } else { 0 };
            let end = out.len() + (control >> 5) + usize::from(more) + 2;
            let distance = ((control & 31) << 8) + usize::from(*input.split_off_first()?) + 1;
            let start = out.len().checked_sub(distance)?;
            // A reference may overlap the bytes that it produces.
            while out.len() < end {
                out.extend_from_within(start..out.len().min(start + end - out.len()));
            }
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}
