//! `SCAN` in scripts and transactions takes steps, with the cursors of any other `SCAN`.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster};

const SCRIPT: &str = "EVAL \"return redis.call('scan', unpack(ARGV))\" 0";

/// One step, by turns alone, in a script and in a transaction. Returns the next cursor and the keys.
fn step(client: &mut Client, turn: usize, arguments: &str) -> (String, Vec<String>) {
    let reply = match turn % 3 {
        0 => client.ask(&format!("SCAN {arguments}")),
        1 => client.ask(&format!("{SCRIPT} {arguments}")),
        _ => {
            client.check("MULTI", "+OK\r\n");
            client.check(&format!("SCAN {arguments}"), "+QUEUED\r\n");
            client.ask("EXEC")
        }
    };
    assert!(!reply.lines().any(|line| line.starts_with('-')), "{reply}");
    let mut strings = reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned);
    (strings.next().unwrap(), strings.collect())
}

/// All keys, in steps of seven that take every way through every client.
fn scan_all(clients: &mut [Client]) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for turn in 0..100 {
        let (client, keys) = ((turn + turn / 3) % clients.len(), found.len());
        let (next, page) = step(&mut clients[client], turn, &format!("{cursor} COUNT 7"));
        assert!(page.len() == 7 || page.len() < 7 && next == "0", "after {keys} keys: {page:?}");
        found.extend(page);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    found
}

fn fill(client: &mut Client, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("k{number:04}")).collect();
    client.check(&format!("MSET {} v", keys.join(" v ")), "+OK\r\n");
    keys
}

#[test]
fn a_cursor_passes_between_scripts_transactions_nodes_and_shards() {
    let cluster = ServedCluster::start(&["k0010", "k0035", "k0060"]);
    let mut clients = cluster.clients();
    let keys = fill(&mut clients[0], 90);
    assert_eq!(scan_all(&mut clients), keys);
    assert!(clients[1].ask(&format!("{SCRIPT} 5")).contains("cursor 5 is not known here"));
    cluster.stop();
}

#[test]
fn a_loop_sees_its_own_writes_and_leaves_few_cursors_behind() {
    // There are more keys than a transaction lists at first.
    for borders in [&[][..], &["k0010"][..]] {
        let served = Served::in_memory(borders);
        let mut client = served.client();
        fill(&mut client, 4200);
        let code = "redis.call('del', 'k4150', 'k4151') redis.call('set', 'k5', 1) local at, n = 0, 0 repeat \
            local found = redis.call('scan', at, 'count', ARGV[1]) at, n = found[1], n + #found[2] until at == '0' return n";
        client.await_reply(&format!("EVAL \"{code}\" 0 500"), ":4199\r\n");
        let code = "local at = {0} for i = 1, 20 do at[i + 1] = redis.call('scan', at[i], 'count', 1)[1] end return at[2]";
        let passed = client.ask(&format!("EVAL \"{code}\" 0"));
        let reply = client.ask(&format!("SCAN {}", passed.lines().nth(1).unwrap()));
        assert!(reply.contains("is not known here"), "{reply}");
        served.stop();
    }
}

#[test]
fn a_user_scans_only_its_keys_and_only_with_its_cursors() {
    let served = Served::in_memory(&[]);
    let (mut admin, mut clients) = (served.client(), [served.client()]);
    let keys = fill(&mut admin, 300);
    admin.await_reply("ACL SETUSER ada on >secret ~k*7 +@all -@admin -get (+get ~x)", "+OK");
    clients[0].await_reply("AUTH ada secret", "+OK");
    let (foreign, _) = step(&mut admin, 1, "0");
    clients[0].await_reply(&format!("{SCRIPT} {foreign}"), "is not known here");
    assert_eq!(scan_all(&mut clients), Vec::from_iter(keys.into_iter().skip(7).step_by(10)));
    assert!(clients[0].ask("MEMORY USAGE k0001").starts_with("-NOPERM"));
    served.stop();
}
