//! The members of a Redis cluster that have keys, as `CLUSTER NODES` lists them.
//!
//! `ID IP:PORT@BUS,HOSTNAME FLAGS PRIMARY PING PONG EPOCH LINK SLOTS…`: a primary has slots, and the member that replies has
//! the flag `myself`.

/// The addresses of all primaries with slots. The member that sent `list` gets the address `own`,
/// by which it was reached.
pub fn primaries(list: &str, own: &str) -> Vec<String> {
    list.lines().filter_map(|line| primary(line, own)).collect()
}

/// The slots of the member that sent `list`. Slots in brackets are being migrated.
pub fn own_slots(list: &str) -> Option<String> {
    let is_own = |line: &&str| line.split(' ').nth(2).is_some_and(|flags| flags.contains("myself"));
    Some(list.lines().find(is_own)?.splitn(9, ' ').nth(8)?.to_owned())
}

fn primary(line: &str, own: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [_, address, flags, _, _, _, _, _, _slot, ..] = words[..] else { return None };
    let has = |flag| flags.split(',').any(|other| other == flag);
    if !has("master") {
        return None;
    }
    if has("myself") {
        return Some(own.to_owned());
    }
    let address = address.split(['@', ',']).next()?;
    let (ip, port) = address.rsplit_once(':')?;
    Some(if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primaries_with_slots_are_found() {
        let list = "\
07c3 10.0.0.4:30004@31004,four slave e7d1 0 1426238317239 4 connected
67ed 10.0.0.2:30002@31002,two master - 0 1426238316232 2 connected 5461-10922 [93->-292f]
292f fd00::3:30003@31003 master,fail - 0 1426238318243 3 connected 10923-16383
6ec2 10.0.0.5:30005@31005 master - 0 1426238316232 5 connected
e7d1 172.17.0.1:6379@16379 myself,master - 0 0 1 connected 0-5460
";
        assert_eq!(
            primaries(list, "redis:7000"),
            ["10.0.0.2:30002", "[fd00::3]:30003", "redis:7000"]
        );
        assert!(primaries("", "redis:7000").is_empty());
    }
}
