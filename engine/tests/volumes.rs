//! Nodes, backups and secrets on unusual mounts. Each test has a mount namespace of its own, which ends with it.

use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::kit::large_shard::{SETTINGS, await_store, load};
use crate::kit::{
    Client, Ended, Node, Process, TestCluster, eventually, flotilla, path_text, run, serve,
    such_that,
};

/// A mount namespace, whose commands run in a temporary directory.
struct Mounts {
    _holder: Process,
    pid: u32,
    directory: TempDir,
}

impl Mounts {
    /// Runs the shell commands `setup`, in which `$0` is the program.
    fn new(setup: &str) -> Mounts {
        let directory = tempfile::tempdir().unwrap();
        let script = format!("cd \"$1\"; {setup}; echo $$; exec sleep 600");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script]);
        command.args([env!("CARGO_BIN_EXE_flotilla"), path_text(directory.path())]);
        let mut holder = Process::start(&mut command);
        let pid = holder.await_line(|line| line.parse().ok());
        Mounts { _holder: holder, pid, directory }
    }

    fn enter(&self, inner: &Command) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--wd", "--target", &self.pid.to_string()]);
        command.arg(inner.get_program()).args(inner.get_args());
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    fn run(&self, words: &[&str]) -> Ended {
        run(&mut self.enter(&flotilla(words)))
    }

    fn serve(&self, data_dir: &str, more: &[&str]) -> Node {
        Node::of(Process::start(&mut self.enter(&serve(Path::new(data_dir), more))))
    }
}

#[test]
#[ignore = "needs root"]
fn a_volume_that_reports_no_size_is_not_full() {
    let mounts = Mounts::new("mkdir ram; mount -t ramfs none ram");
    assert_eq!(mounts.run(&["config", "check", "--data-dir", "ram/data"]).stderr, "");
    let node = mounts.serve("ram/data", &[]);
    node.process.await_log("does not report its free space");
    node.await_ready();
    assert_eq!(node.redis("SET k v"), "+OK\r\n");
    assert_eq!(mounts.run(&["status", "--admin-addr", &node.admin]).code, Some(0));
    let metrics = node.get("/metrics").text().to_lowercase();
    let sample =
        |name| metrics.lines().find_map(|it| it.strip_prefix(&format!("flotilla_disk_{name} ")));
    let samples = ["free_bytes", "size_bytes", "full", "full_in_seconds"].map(sample);
    assert!(matches!(samples, [None, None, Some("0"), Some("inf" | "+inf")]), "{samples:?}");
    drop(node);
    let copied =
        mounts.run(&["backup", "create", "b", "--data-dir", "ram/data", "--copy-dir", "ram"]);
    assert_eq!(copied.code, Some(0), "{copied:?}");
}

#[test]
#[ignore = "needs root"]
fn a_client_that_tracks_keys_takes_a_sixteenth_of_a_small_machine() {
    let mounts =
        Mounts::new("echo 'MemTotal: 262144 kB' > meminfo; mount --bind meminfo /proc/meminfo");
    let node = mounts.serve("data", &["--shards", "4"]);
    node.await_ready();
    let mut tracker = Client::connect_resp3(&node.resp);
    tracker.check("CLIENT TRACKING ON BCAST PREFIX unwritten", "+OK\r\n");
    // Each shard gets 8 MB of keys, which it could keep by itself.
    for first in [1, 65, 129, 193].repeat(4) {
        load(&node, &["MSET"], &[first; 2000], 1000);
    }
    eventually("the histories take 16 MiB", || {
        let bytes = node.metric("flotilla_shard_watch_history_bytes").unwrap() as u64;
        such_that(bytes, |bytes| (15 << 20..17 << 20).contains(bytes))
    });
}

#[test]
#[ignore = "needs root"]
fn a_merge_without_space_gets_the_reserve_of_the_journal() {
    let mounts = Mounts::new("mkdir disk; mount -t tmpfs -o size=160m none disk");
    std::fs::write(mounts.directory.path().join("flotilla.toml"), SETTINGS).unwrap();
    let node = mounts.serve("disk/data", &["--shards", "1", "--config", "flotilla.toml"]);
    load(&node, &["MSET"], b"key", 4000);
    await_store(&node, "table_file_bytes", 4e6);
    load(&node, &["MSET"], b"key", 10);
    await_store(&node, "table_files", 2.0);
    let shell = |script: &str| {
        run(&mut mounts.enter(Command::new("sh").args(["-c", script]))).code == Some(0)
    };
    eventually("the journal has a reserve", || shell("test -e disk/data/journal/reserve"));

    // Checkpoints fit into what is left, and the merged file does not.
    node.process.signal(Signal::STOP);
    assert!(shell("cat /dev/zero > disk/ballast; truncate -s -2M disk/ballast"));
    node.process.signal(Signal::CONT);
    await_store(&node, "level_merges_total", 1.0);
    assert!(!shell("test -e disk/data/journal/reserve"));
    assert!(shell("rm disk/ballast"));
    eventually("the reserve returns", || shell("test -e disk/data/journal/reserve"));
    node.await_reply("SET k v", "+OK");
}

#[test]
#[ignore = "needs root"]
fn nine_nodes_restore_twice_the_disk_of_one() {
    let cluster = TestCluster::new(9)
        .flags(&["--copies", "1"])
        .variable("FLOTILLA_PLACEMENT__LOAD_PERIOD", "1s");
    let mounts = Mounts::new(&format!(
        "for node in $(seq -f '{}/node%g' 9); do mkdir $node; mount -t tmpfs -o size=96m none $node; done",
        cluster.path().display()
    ));
    let settings = "limits.value_bytes_max = '1MiB'\nraft.election_timeout = '2s'\n[storage]\ncache_bytes = '4MiB'\nmemtable_bytes = '2MiB'\n\
                    disk_reserve = '16MiB'\nsegment_bytes = '3MiB'\nlog_retain = '16MiB'\n";
    std::fs::write(mounts.directory.path().join("small.toml"), settings).unwrap();
    let old = mounts.serve("old", &["--split-at", "b,c,d,e,f,g,h,i"]);
    let (mut client, mut value) = (old.client(), vec![0; 256 << 10]);
    old.await_ready();
    let keys = Vec::from_iter(
        ('a'..='i').flat_map(|shard| (0..86).map(move |row| format!("{shard}{row}"))),
    );
    std::io::Read::read_exact(&mut std::fs::File::open("/dev/urandom").unwrap(), &mut value)
        .unwrap();
    for key in &keys {
        client.send_words(&[b"SET", key.as_bytes(), &[key.as_bytes(), &value].concat()]);
        client.expect("+OK\r\n", key);
    }
    let ended =
        mounts.run(&["backup", "create", "all.backup", "--same-disk", "--admin-addr", &old.admin]);
    assert_eq!(ended.code, Some(0), "{ended:?}");

    let start =
        |id| Process::start(&mut mounts.enter(&cluster.command(id, &["--config", "small.toml"])));
    let nodes = [1, 2, 3, 4, 5, 6, 7, 8, 9].map(start).map(Node::of);
    nodes.iter().for_each(Node::await_ready);
    let restore = flotilla(&["backup", "restore", "all.backup", "--admin-addr", &nodes[0].admin]);
    let ended = mounts.enter(&restore).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    let mut restored = nodes[8].client();
    for key in &keys {
        let [one, other] = [&mut client, &mut restored].map(|client| {
            client.send_words(&["GET", key]);
            client.reply()
        });
        assert!(one == other, "{key}");
    }
}

#[test]
#[ignore = "needs root and mkfs.btrfs"]
fn subvolumes_and_overlays_of_the_nodes_disk_take_no_backup() {
    // Two disks of one size. As in a container, only parts of them stay visible, and no overlay's upper directory does.
    let mounts = Mounts::new(
        "for disk in own other; do
             mkdir -p host lower $disk/volume $disk/mounted $disk/overlay
             truncate -s 1G $disk/image; mkfs.btrfs -q $disk/image; mount -o loop $disk/image host
             for name in volume volume/nested mounted; do btrfs subvolume create host/$name; done
             for name in volume mounted; do mount --bind host/$name $disk/$name; done
             mkdir host/upper host/work
             mount -t overlay -o lowerdir=lower,upperdir=host/upper,workdir=host/work none $disk/overlay
             ln -s overlay $disk/link; umount host
         done",
    );
    let check = |flag: &str, source: &str| {
        for (disk, code) in [("own", 2), ("other", 0)] {
            for place in ["volume/nested", "mounted", "overlay", "link"] {
                let target = format!("{disk}/{place}/new{flag}/");
                let ended = mounts.run(&["backup", "create", &target, flag, source]);
                let found = (ended.code, ended.stderr.contains("is on the disk of the node"));
                assert_eq!(found, (Some(code), code == 2), "{target}: {ended:?}");
            }
        }
    };
    let node = mounts.serve("own/volume/data", &[]);
    node.await_ready();
    check("--admin-addr", &node.admin);
    drop(node);
    check("--data-dir", "own/volume/data");
}

#[test]
#[ignore = "needs root"]
fn world_readable_secrets_of_another_owner_or_a_read_only_mount_get_one_warning() {
    let mounts = Mounts::new(
        "for kind in ca node; do \"$0\" cert $kind --certs own; done
         echo old > own/password; chmod 644 own/tls.key own/password
         cp -a own foreign; chown -R 1234 foreign
         mkdir mounted; mount --bind -o ro own mounted",
    );
    let warnings = |ended: &Ended| ended.stderr.matches("can read this secret").count();
    for (folder, code, count) in [("own", 2, 0), ("foreign", 0, 2), ("mounted", 0, 2)] {
        let password = format!("{folder}/password");
        let ended =
            mounts.run(&["config", "check", "--certs", folder, "--password-file", &password]);
        assert_eq!((ended.code, warnings(&ended)), (Some(code), count), "{ended:?}");
    }
    let flags = ["--certs", "foreign", "--password-file", "foreign/password", "--insecure"];
    let node = mounts.serve("data", &flags);
    std::fs::write(mounts.directory.path().join("foreign/password"), "new").unwrap();
    node.await_reply("AUTH new", "+OK");
    assert_eq!(warnings(&node.process.end_by(Signal::TERM)), 2);
}
