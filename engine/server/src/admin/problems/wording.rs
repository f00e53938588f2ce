//! Lists of nodes and shards in the sentences of a verdict.

/// The first few ids of a list that may have thousands.
pub(super) fn listed(ids: &[u64]) -> String {
    const SHOWN: usize = 10;
    let mut text = ids.iter().take(SHOWN).map(u64::to_string).collect::<Vec<_>>().join(", ");
    if ids.len() > SHOWN {
        text.push_str(&format!(" and {} more", ids.len() - SHOWN));
    }
    text
}
