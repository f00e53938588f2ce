//! Settings from files, environment and flags: accepted values, refusals, and error messages.
#![cfg(feature = "server")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flotilla::settings::{Layers, Loaded, Origin, Settings, SettingsError, Size, load};

/// A file with this text, in a directory that is removed after the test.
struct File {
    _dir: tempfile::TempDir,
    path: PathBuf,
}

fn file(text: &str) -> File {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flotilla.toml");
    std::fs::write(&path, text).unwrap();
    File { _dir: dir, path }
}

fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn from_file(text: &str) -> Result<Loaded, SettingsError> {
    let file = file(text);
    load(&Layers { file: Some(file.path.clone()), ..Layers::default() })
}

fn from_environment(pairs: &[(&str, &str)]) -> Result<Loaded, SettingsError> {
    load(&Layers { environment: variables(pairs), ..Layers::default() })
}

/// The error message.
fn refusal(result: Result<Loaded, SettingsError>) -> String {
    result.expect_err("should be refused").to_string()
}

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn the_commented_sample_is_exactly_the_defaults_and_complete() {
    let path = repository("configs/flotilla.toml");
    let loaded = load(&Layers { file: Some(path.clone()), ..Layers::default() }).unwrap();
    assert_eq!(loaded.settings, Settings::default());

    // Every key is in the file, except those that are absent by default.
    let absent: BTreeSet<_> = loaded
        .origins
        .iter()
        .filter(|(_, origin)| **origin == Origin::Default)
        .map(|(key, _)| *key)
        .collect();
    assert_eq!(
        absent,
        BTreeSet::from(["copies", "placement.split_bytes", "shards", "storage.log_retain"])
    );
    assert!(std::fs::read_to_string(path).unwrap().contains("\n# shards = "));
}

#[test]
fn the_retained_log_grows_unless_it_is_set_even_to_its_default() {
    for (file, grows) in [("", true), ("storage.log_retain = '1GiB'", false)] {
        let printed = from_file(file).unwrap().to_toml();
        assert_eq!(
            printed.lines().any(|it| it.contains("log_retain") && it.contains("grows")),
            grows
        );
    }
}

#[test]
fn the_size_limit_of_shards_grows_unless_it_is_set_even_to_its_default() {
    let limit = |loaded: &Loaded| {
        let printed = loaded.to_toml();
        assert_eq!(from_file(&printed).unwrap().settings, loaded.settings, "{printed}");
        let grows = printed
            .lines()
            .any(|it| it.contains("split_bytes") && it.contains("grows with the data"));
        (loaded.settings.placement.split_bytes.get() >> 20, grows)
    };
    assert_eq!(limit(&load(&Layers::default()).unwrap()), (256, true));
    assert_eq!(limit(&from_file("placement.split_bytes = '256MiB'").unwrap()), (256, false));
    assert_eq!(limit(&from_file("placement.split_bytes = '64MiB'").unwrap()), (64, false));
}

#[test]
fn the_reference_lists_every_key_with_its_default() {
    let page = std::fs::read_to_string(repository("docs/reference/settings.md")).unwrap();
    let printed = load(&Layers::default()).unwrap().to_toml();
    let mut section = String::new();
    for line in printed.lines().filter(|line| !line.is_empty()) {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned() + ".";
            continue;
        }
        let row = match line.split_once(" = ") {
            Some((key, rest)) => {
                let value = rest.split_once(" #").unwrap().0.trim();
                format!("| `{section}{key}` | `{value}` |")
            }
            None => {
                let key = line.split_whitespace().nth(1).unwrap();
                format!("| `{section}{key}` | not set |")
            }
        };
        assert!(page.contains(&row), "docs/reference/settings.md lacks {row}");
    }
}

#[test]
fn the_sample_cluster_is_three_views_of_one_cluster() {
    let nodes: Vec<Settings> = (1..=3)
        .map(|node| {
            let path = repository(&format!("configs/three-nodes/node{node}.toml"));
            load(&Layers { file: Some(path), ..Layers::default() }).unwrap().settings
        })
        .collect();
    for (node, id) in nodes.iter().zip(1..) {
        assert_eq!(node.node_id, id);
        assert_eq!(node.peers, nodes[0].peers);
        assert_eq!(node.cluster_name, nodes[0].cluster_name);
        assert_eq!(node.shards, nodes[0].shards);
        assert_eq!(node.raft, nodes[0].raft);
    }
    let dirs: BTreeSet<_> = nodes.iter().map(|node| &node.data_dir).collect();
    assert_eq!(dirs.len(), 3);
}

#[test]
fn each_layer_overrides_the_one_below_and_is_named_as_origin() {
    let file = file(
        "cluster_name = 'from-file'\nnode_id = 2\nlog = 'warn'\n\
         [raft]\nelection_timeout = '2s'\nheartbeat_interval = '100ms'\n\
         [peers]\n1 = '127.0.0.1:7101'\n2 = '127.0.0.1:7102'\n",
    );
    let loaded = load(&Layers {
        file: Some(file.path.clone()),
        environment: variables(&[
            ("FLOTILLA_LOG", "debug"),
            ("FLOTILLA_RAFT__ELECTION_TIMEOUT", "3s"),
            ("FLOTILLA_LIMITS__VALUE_BYTES_MAX", "1MiB"),
            ("FLOTILLA_NODE_ID", "3"),
            ("PATH", "/bin"),
        ]),
        flags: vec![("node_id", "1".to_owned()), ("split_at", "b,c\\x00".to_owned())],
    })
    .unwrap();
    let settings = &loaded.settings;
    assert_eq!(settings.cluster_name, "from-file");
    assert_eq!(settings.node_id, 1);
    assert_eq!(settings.log, "debug");
    assert_eq!(settings.raft.election_timeout, Duration::from_secs(3));
    assert_eq!(settings.raft.heartbeat_interval, Duration::from_millis(100));
    assert_eq!(settings.limits.value_bytes_max, Size::mib(1));
    assert_eq!(settings.peers.to_string(), "1=127.0.0.1:7101,2=127.0.0.1:7102");
    assert_eq!(settings.peer_listen_addr(), "127.0.0.1:7101");
    assert_eq!(settings.split_keys().unwrap().unwrap(), [&b"b"[..], &b"c\x00"[..]]);

    let origin = |key: &str| loaded.origins[key].to_string();
    assert_eq!(origin("cluster_name"), format!("file {}", file.path.display()));
    assert_eq!(origin("raft.election_timeout"), "environment FLOTILLA_RAFT__ELECTION_TIMEOUT");
    assert_eq!(origin("node_id"), "flag --node-id");
    assert_eq!(origin("data_dir"), "default");
}

#[test]
fn what_is_printed_reads_back_as_the_same_settings() {
    let loaded = load(&Layers {
        flags: vec![
            ("peers", "1=127.0.0.1:7101,2=b:7102".to_owned()),
            ("split_at", "a\\\\b,k\\xff".to_owned()),
            ("limits.value_bytes_max", "1000001".to_owned()),
            // This value exceeds the range of TOML's integers.
            ("limits.connections_max", u64::MAX.to_string()),
        ],
        ..Layers::default()
    })
    .unwrap();
    let printed = loaded.to_toml();
    assert_eq!(from_file(&printed).unwrap().settings, loaded.settings, "{printed}");
    assert!(printed.contains("# flag --peers"), "{printed}");
    assert!(printed.contains("# default"), "{printed}");
}

#[test]
fn the_file_may_be_named_by_a_variable_and_must_exist() {
    let file = file("node_id = 7\n");
    let path = file.path.display().to_string();
    let loaded = from_environment(&[("FLOTILLA_CONFIG", &path)]).unwrap();
    assert_eq!(loaded.settings.node_id, 7);
    assert_eq!(loaded.ignored_variables, Vec::<String>::new());

    let words = refusal(from_environment(&[("FLOTILLA_CONFIG", "/nowhere/flotilla.toml")]));
    assert!(words.contains("/nowhere/flotilla.toml"), "{words}");
}

#[test]
fn a_file_that_sets_nothing_causes_a_warning() {
    let notes = from_file("# node_id = 1\n").unwrap().notes;
    assert!(notes[0].ends_with("flotilla.toml sets nothing"), "{notes:?}");
    assert!(from_file("node_id = 1\n").unwrap().notes.is_empty());
}

#[test]
fn a_drift_bound_that_ntp_exceeds_causes_a_warning() {
    let notes = |more| from_file(&format!("[raft]\nclock_drift_max = '1%'\n{more}")).unwrap().notes;
    assert!(notes("")[0].contains("reads can be stale"));
    assert!(notes("reads = 'read_index'").is_empty());
}

#[test]
fn unknown_keys_in_a_file_are_errors_that_name_them_and_the_known_ones() {
    let words = refusal(from_file("node_ids = 1\n"));
    assert!(words.contains("unknown key `node_ids`") && words.contains("node_id,"), "{words}");
    assert!(words.contains("[raft]"), "{words}");

    let words = refusal(from_file("[raft]\nelection_timout = '1s'\n"));
    assert!(words.contains("unknown key `raft.election_timout`"), "{words}");
    assert!(words.contains("election_timeout, heartbeat_interval"), "{words}");

    let words = refusal(from_file("[rafts]\nelection_timeout = '1s'\n"));
    assert!(words.contains("unknown key `rafts`"), "{words}");

    let words = refusal(from_file("raft = 3\n"));
    assert!(words.contains("raft"), "{words}");

    let words = refusal(from_file("node_id = 1\nnode_id = 2\n"));
    assert!(words.contains("node_id") || words.contains("duplicate"), "{words}");

    let words = refusal(from_file("node_id = \n"));
    assert!(words.contains("line 1"), "{words}");
}

#[test]
fn unknown_variables_only_warn() {
    let loaded = from_environment(&[
        ("FLOTILLA_SERVICE_HOST", "10.0.0.1"),
        ("FLOTILLA_PORT_7001_TCP", "tcp://10.0.0.1:7001"),
        ("FLOTILLA_RAFT__ELECTION_TIMOUT", "1s"),
        ("FLOTILLA_RAFT", "1s"),
    ])
    .unwrap();
    assert_eq!(loaded.settings, Settings::default());
    assert_eq!(
        loaded.ignored_variables,
        [
            "FLOTILLA_PORT_7001_TCP",
            "FLOTILLA_RAFT",
            "FLOTILLA_RAFT__ELECTION_TIMOUT",
            "FLOTILLA_SERVICE_HOST"
        ]
    );
}

/// `docker run --env-file` and many scripts keep quotes and line ends as parts of values.
#[test]
fn variables_mean_what_people_meant() {
    let set = |name: &str, value: &str| from_environment(&[(name, value)]).unwrap().settings;
    for value in ["/data", "\"/data\"", "'/data'", "/data\r", " /data ", "\"/data\"\r\n"] {
        assert_eq!(set("FLOTILLA_DATA_DIR", value).data_dir, Path::new("/data"), "{value:?}");
    }
    assert_eq!(set("FLOTILLA_NODE_ID", "\"7\"").node_id, 7);
    assert_eq!(set("FLOTILLA_RAFT__ELECTION_TIMEOUT", "'1s'").raft.election_timeout.as_secs(), 1);
    // Variables with an empty value, as in compose files.
    for name in ["FLOTILLA_NODE_ID", "FLOTILLA_INSECURE", "FLOTILLA_PEERS"] {
        assert_eq!(set(name, ""), Settings::default(), "{name}");
    }
    assert!(refusal(from_environment(&[("FLOTILLA_DATA_DIR", "")])).contains("data_dir is empty"));
    // Keys may contain quotes.
    assert_eq!(set("FLOTILLA_SPLIT_AT", "\"a\"\r\n").split_at, ["\"a\""]);
    let around = from_environment(&[("FLOTILLA_SPLIT_AT", "\"g,n\"")]).unwrap();
    assert_eq!(around.settings.split_at, ["\"g", "n\""]);
    assert!(around.notes[0].contains("part of these keys"), "{:?}", around.notes);
}

/// Templates add quotes and line ends to files too, but a split key in a file is taken literally.
#[test]
fn values_of_a_file_mean_what_people_meant() {
    let settings = from_file(
        "data_dir = \"'/data'\\r\"\nnode_id = '3 '\nlanes = 2.0\ninsecure = 'Yes'\ncluster_name = 2024\n\
         split_at = [' a', 'b\"']\npeers = ['1=127.0.0.1:7101', '3=127.0.0.1:7103']\n\
         [Raft]\nReads = 'Read-Index'\nElection-Timeout = '1M'\n",
    );
    let settings = settings.unwrap().settings;
    assert_eq!(settings.data_dir, Path::new("/data"));
    assert_eq!((settings.node_id, settings.lanes, settings.insecure), (3, 2, true));
    assert_eq!(settings.cluster_name, "2024");
    assert_eq!(settings.split_at, [" a", "b\""]);
    assert_eq!(settings.peers.to_string(), "1=127.0.0.1:7101,3=127.0.0.1:7103");
    assert_eq!(settings.raft.reads.to_string(), "read_index");
    assert_eq!(settings.raft.election_timeout, Duration::from_secs(60));
}

#[test]
fn files_are_read_as_editors_and_shells_save_them() {
    let text = "# für alle\ncluster_name = 'sea'\n[storage]\ncheckpoint_age = '5s'\n";
    let plain = from_file(text).unwrap().settings;
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flotilla.toml");
    let load_bytes = |bytes: Vec<u8>| {
        std::fs::write(&path, bytes).unwrap();
        load(&Layers { file: Some(path.clone()), ..Layers::default() })
    };
    for bytes in [marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(load_bytes(bytes).unwrap().settings, plain);
    }
    let words = refusal(load_bytes(b"node_id = 1\n# f\xfcr alle\n".to_vec()));
    assert!(words.contains("line 2 is not UTF-8: save the file as UTF-8"), "{words}");
}

#[test]
fn variables_are_known_in_every_spelling_and_the_documented_one_counts() {
    for name in ["FLOTILLA_log", "flotilla_log", "\u{feff}FLOTILLA_LOG"] {
        assert_eq!(from_environment(&[(name, "warn")]).unwrap().settings.log, "warn", "{name}");
    }
    let timeout = from_environment(&[("FLOTILLA_RAFT_ELECTION_TIMEOUT", "2s")]).unwrap();
    assert_eq!(timeout.settings.raft.election_timeout, Duration::from_secs(2));
    let both = from_environment(&[("FLOTILLA_log", "debug"), ("FLOTILLA_LOG", "warn")]).unwrap();
    assert_eq!(both.settings.log, "warn");
    assert_eq!(both.ignored_variables, ["FLOTILLA_log"]);

    let file = file("node_id = 7\n");
    let quoted = format!("\"{}\"\r", file.path.display());
    assert_eq!(from_environment(&[("FLOTILLA_CONFIG", &quoted)]).unwrap().settings.node_id, 7);
}

#[test]
fn addresses_lack_a_port_or_have_too_much() {
    let loaded = load(&Layers {
        flags: vec![
            ("resp_addr", "127.0.0.1".to_owned()),
            ("admin_addr", "http://localhost:7299/".to_owned()),
            ("peers", "1=127.0.0.1:7109, 2=127.0.0.1:7102,".to_owned()),
            ("peer_addr", "127.0.0.1".to_owned()),
        ],
        environment: variables(&[("FLOTILLA_LOG", "")]),
        ..Layers::default()
    });
    let settings = loaded.unwrap().settings;
    assert_eq!(settings.resp_addr, "127.0.0.1:7001");
    assert_eq!(settings.admin_addr, "localhost:7299");
    assert_eq!(settings.peer_addr, "127.0.0.1:7109", "the port that the others were told");
    assert_eq!(settings.log, "info", "a variable without a value sets nothing");
    for (address, example) in [("node1", "node1:7001"), (":7005", "127.0.0.1:7005")] {
        let words = refusal(from_file(&format!("resp_addr = '{address}'\n")));
        assert!(words.contains(&format!("such as {example}")), "{words}");
    }
}

/// Earlier releases kept quotes and line ends as part of the path: existing data there must be
/// found.
#[test]
fn data_stays_where_an_earlier_release_put_it() {
    let dir = tempfile::tempdir().unwrap();
    let plain = dir.path().join("data");
    let odd = dir.path().join("data\r");
    let written = odd.to_str().unwrap();
    let loaded = from_environment(&[("FLOTILLA_DATA_DIR", written)]).unwrap();
    assert_eq!((loaded.settings.data_dir, loaded.notes.len()), (plain, 0));
    std::fs::create_dir_all(odd.join("journal")).unwrap();
    let loaded = from_environment(&[("FLOTILLA_DATA_DIR", written)]).unwrap();
    assert_eq!(loaded.settings.data_dir, odd);
    assert!(loaded.notes[0].contains("data\\r"), "{:?}", loaded.notes);
}

/// People copy the example in an error message. Each must be valid by itself, for every key and in
/// every place.
#[test]
fn every_key_refuses_nonsense_with_an_example_that_works() {
    for key in load(&Layers::default()).unwrap().origins.keys() {
        // For these keys any text parses, or is refused only because it contradicts another
        // setting.
        if ["cluster_name", "log", "split_at", "certs", "password_file", "audit_log"].contains(key)
            || key.ends_with("_addr")
            || ["resp_announce", "peer_announce", "placement.zone"].contains(key)
        {
            continue;
        }
        let nonsense = if *key == "data_dir" { "~/data" } else { "1 1" };
        let variable = format!("FLOTILLA_{}", key.replace('.', "__").to_uppercase());
        let words = refusal(from_environment(&[(&variable, nonsense)]));
        assert!(words.contains(&format!("{variable}={nonsense}")), "{words}");
        let (_, example) = words.rsplit_once("; for example ").expect(&words);
        from_environment(&[example.split_once('=').unwrap()]).expect(&words);

        let words = refusal(load(&Layers {
            flags: vec![(*key, nonsense.to_owned())],
            ..Layers::default()
        }));
        assert!(words.contains("; for example --"), "{words}");
        let (section, name) = key.split_once('.').unwrap_or(("", key));
        let section = if section.is_empty() { String::new() } else { format!("[{section}]\n") };
        let words = refusal(from_file(&format!("{section}{name} = '{nonsense}'\n")));
        assert!(words.contains(&format!("{key} = ")), "{words}");
        let (_, example) = words.rsplit_once("; for example ").expect(&words);
        from_file(&format!("{section}{example}\n")).expect(&words);
    }
}

#[test]
fn founders_need_an_own_address_and_no_other_identity() {
    let founders = ("FLOTILLA_FOUNDERS", "db-1:7101,db-2:7101,db-3:7101");
    let (own, insecure) = (("FLOTILLA_PEER_ANNOUNCE", "db-4:7101"), ("FLOTILLA_INSECURE", "true"));
    let same_for_all = [("FLOTILLA_JOIN", "db:7101"), ("FLOTILLA_SHARDS", "4")];
    from_environment(&[&[founders, own, insecure], &same_for_all[..]].concat()).unwrap();
    for (variables, words) in [
        (&[founders][..], "give peer_announce"),
        (&[founders, ("FLOTILLA_PEER_ADDR", "0.0.0.0:7101")], "give peer_announce"),
        (
            &[founders, ("FLOTILLA_PEER_ANNOUNCE", "0.0.0.0:7101")],
            "not an address that other nodes",
        ),
        (&[founders, own, ("FLOTILLA_NODE_ID", "4")], "leave node_id out"),
        (&[founders, own, ("FLOTILLA_PEERS", "1=db-1:7101")], "give one of them"),
        (&[("FLOTILLA_FOUNDERS", "db-1:7101,DB-1:7101"), own], "twice"),
        (&[("FLOTILLA_FOUNDERS", "db-1:7101"), own], "a single founder"),
    ] {
        let refused = refusal(from_environment(variables));
        assert!(refused.contains(words), "{variables:?}: {refused}");
    }
}

#[test]
fn keys_at_the_wrong_place_and_values_without_quotes_are_shown_right() {
    let words = refusal(from_file("election_timeout = '1s'\n"));
    assert!(words.contains("write it below [raft]"), "{words}");
    let words = refusal(from_file("[raft]\nreads = 'lease'\nnode_id = 2\n"));
    assert!(words.contains("`raft.node_id`") && words.contains("above the first"), "{words}");
    let words = refusal(from_file("node_id = 1\nNode_ID = 2\n"));
    assert!(words.contains("node_id is set twice"), "{words}");
    let words = refusal(from_file("node_id = 2\ndata_dir = /data\n"));
    assert!(words.contains("line 2") && words.contains("write data_dir = \"/data\""), "{words}");
}

#[test]
fn bad_values_are_refused_with_the_name_of_their_place() {
    for (variable, value) in [
        ("FLOTILLA_NODE_ID", "one"),
        ("FLOTILLA_NODE_ID", "-1"),
        ("FLOTILLA_RAFT__ELECTION_TIMEOUT", "300"),
        ("FLOTILLA_STORAGE__CACHE_BYTES", "lots"),
        ("FLOTILLA_PEERS", "1=a:7101,1=b:7101"),
        ("FLOTILLA_INSECURE", "perhaps"),
        // None of these is a number, although a lenient parser would accept them.
        ("FLOTILLA_NODE_ID", "true"),
        ("FLOTILLA_SHARDS", "4294967300"),
        ("FLOTILLA_LANES", "1.7"),
    ] {
        let words = refusal(from_environment(&[(variable, value)]));
        assert!(words.contains(variable) && words.contains(value), "{words}");
    }
    for (text, place) in [
        ("node_id = 'one'\n", "node_id"),
        ("[raft]\nelection_timeout = '300'\n", "raft.election_timeout"),
        ("[raft]\nelection_timeout = 1\n", "`1` has no unit"),
        ("[storage]\ncache_bytes = 'lots'\n", "storage.cache_bytes"),
        ("[peers]\n1 = 'a:7101'\nx = 'b:7101'\n", "`x` is not a node id"),
        ("[peers]\n1 = 'a:7101'\n2 = 'a:7101'\n", "nodes 1 and 2 have the same address"),
    ] {
        let words = refusal(from_file(text));
        assert!(words.contains(place), "{words}");
    }
    let words =
        refusal(load(&Layers { flags: vec![("node_id", "one".to_owned())], ..Layers::default() }));
    assert!(words.contains("--node-id one"), "{words}");
}

#[test]
fn contradictions_are_refused_in_words_that_say_what_to_do() {
    for (text, words_wanted) in [
        ("node_id = 0\n", "node ids begin at 1"),
        ("cluster_name = 'a b'\n", "is not a name"),
        ("[raft]\nelection_timeout = '200ms'\n", "at most a fifth"),
        ("[raft]\nheartbeat_interval = '0s'\n", "must be above 0"),
        ("node_id = 4\n[peers]\n1 = '127.0.0.1:7101'\n", "does not list node_id 4"),
        ("shards = 4\nsplit_at = ['a']\n", "give one of them"),
        ("shards = 0\n", "0 shards are out of range"),
        ("shards = 100000\n", "out of range"),
        ("split_at = ['b', 'a']\n", "must ascend"),
        ("split_at = ['\\xg0']\n", "bad escape"),
        ("resp_addr = '127.0.0.1:7201'\n", "both 127.0.0.1:7201"),
        ("resp_addr = 'nonsense'\n", "is not an address"),
        ("peer_addr = '127.0.0.1:1'\n[peers]\n1 = '127.0.0.1:2'\n", "could not reach it"),
        ("peer_addr = '127.0.0.1:1'\n[peers]\n1 = '127.0.0.2:1'\n", "could not reach it"),
        ("[limits]\nbudget_bytes = '4MiB'\n", "block all other requests"),
        ("[limits]\nvalue_bytes_max = '15EiB'\n", "block all other requests"),
        ("[limits]\nconnections_max = 0\n", "no client could connect"),
        ("[limits]\nkey_bytes_max = 0\n", "out of range"),
        ("[storage]\nsegment_bytes = '8MiB'\n", "too small for limits.value_bytes_max"),
    ] {
        let words = refusal(from_file(text));
        assert!(words.contains(words_wanted), "{text:?} gave {words:?}");
    }

    let words = refusal(from_file("node_id = 0\nshards = 0\n"));
    assert_eq!(words.lines().count(), 2, "all contradictions are told at once: {words}");
}

#[test]
fn addresses_beyond_loopback_need_consent() {
    for (key, address) in
        [("resp_addr", "0.0.0.0:7001"), ("admin_addr", "10.1.2.3:7201"), ("peer_addr", "[::]:7101")]
    {
        let words = refusal(from_file(&format!("{key} = '{address}'\n")));
        assert!(words.contains(key) && words.contains("--insecure"), "{words}");
        let consenting = from_file(&format!("insecure = true\n{key} = '{address}'\n")).unwrap();
        assert_eq!(consenting.settings.exposed_addresses(), [(key, address)]);
    }
    for address in ["127.0.0.1:7001", "127.8.8.8:7001", "[::1]:7001", "localhost:7001"] {
        from_file(&format!("resp_addr = '{address}'\n")).unwrap();
    }
    // In a container: listens on all addresses, and peers know its name.
    let mapped = "insecure = true\npeer_addr = '0.0.0.0:7101'\n[peers]\n1 = '10.0.0.1:7103'\n";
    assert!(from_file(mapped).is_ok(), "a container's port has another number outside");
    let container = "insecure = true\npeer_addr = '0.0.0.0:7101'\n[peers]\n1 = 'flotilla-0:7101'\n";
    from_file(container).unwrap();
    // If a node's own entry in `peers` is not a loopback name, the node listens on that name.
    let words = refusal(from_file("[peers]\n1 = 'flotilla-0:7101'\n"));
    assert!(words.contains("peer_addr flotilla-0:7101"), "{words}");
}
