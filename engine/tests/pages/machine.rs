//! A temporary root with the Debian package's configuration and unit, on which scripts run as an operator types them.
//!
//! Only paths and addresses are replaced. `shell.sh` stands in for systemd and for other terminals.
//!
//! Invariant: a script is not run if it names an address or absolute path that this file does not
//! list, and it finds only the programs in `PROGRAMS`. So a new block that lacks its `not run` mark
//! installs nothing and contacts no other host.

use super::repository;
use crate::kit::{free_addresses, path_text, port_of, run};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Folders that scripts name.
const FOLDERS: [&str; 4] = ["/etc/flotilla", "/var/lib/flotilla", "/var/log/flotilla", "/mnt"];

/// Absolute paths that scripts may use unchanged.
const REAL_PATHS: [&str; 3] = ["/dev/null", "/dev/urandom", "/run/systemd/system"];

/// The programs that scripts and `shell.sh` may run besides `flotilla`.
const PROGRAMS: &str = "bash cat chmod chown cp curl flock grep head id mkdir mv openssl redis-cli rm sed setpriv setsid \
                        sh sleep stat true";

/// The ports of a node in the manual, with the variables that take the place of these defaults.
const PORTS: [(&str, &str); 3] = [
    ("7001", "FLOTILLA_RESP_ADDR"),
    ("7101", "FLOTILLA_PEER_ADDR"),
    ("7201", "FLOTILLA_ADMIN_ADDR"),
];

/// The host names that the manual uses for this machine, and for a second machine. No second
/// cluster exists to copy from or to.
const HOSTS: [&[&str]; 2] =
    [&["127.0.0.1", "10.0.0.1", "db-1.example.com", "db-1", "other"], &["10.0.0.2", "db-2"]];

const MARK: &str = "or put `<!-- not run: REASON -->` above the block";

pub struct Machine {
    root: TempDir,
    /// The local address for each of [`HOSTS`] and each of [`PORTS`].
    addresses: [[String; 3]; 2],
}

impl Machine {
    /// A machine on which the package was just installed.
    pub fn with_package() -> Machine {
        let root = tempfile::tempdir().unwrap();
        // The service may have another user.
        std::fs::set_permissions(&root, PermissionsExt::from_mode(0o755)).unwrap();
        for folder in ["etc/flotilla", "var/lib", "var/log", "mnt/backups", "home", "run", "bin"] {
            std::fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        let path = std::env::var_os("PATH").unwrap();
        for name in PROGRAMS.split(' ') {
            let mut places = std::env::split_paths(&path).map(|folder| folder.join(name));
            if let Some(program) = places.find(|program| program.is_file()) {
                std::os::unix::fs::symlink(program, root.path().join("bin").join(name)).unwrap();
            }
        }
        let machine = Machine { root, addresses: [(); 2].map(|()| free_addresses()) };
        let read = |path| std::fs::read_to_string(repository(path)).unwrap();
        let settings = run(&mut Command::new(repository("configs/debian/settings.sh"))).stdout;
        for (path, text) in [
            ("etc/flotilla/flotilla.toml", settings),
            ("run/flotilla.service", read("configs/systemd/flotilla.service")),
        ] {
            // Only paths need translating here: environment variables override the addresses.
            std::fs::write(machine.root.path().join(path), machine.with_paths(&text)).unwrap();
        }
        machine.run("postinst", &format!("set -- configure\n{}", read("configs/debian/postinst")));
        machine
    }

    /// Runs `script` with bash, and fails unless each of its commands succeeds.
    pub fn run(&self, what: &str, script: &str) {
        let lines: Vec<String> = script.lines().map(|line| self.translate(what, line)).collect();
        let shell = std::fs::read_to_string(repository("engine/tests/pages/shell.sh")).unwrap();
        let script = shell + &lines.join("\n");
        let (root, mut bash) = (self.root.path(), Command::new("bash"));
        bash.args(["-c", &script]).current_dir(root.join("home")).env_clear();
        bash.env("PATH", root.join("bin")).env("HOME", root.join("home"));
        bash.env("ROOT", root).env("PROGRAM", env!("CARGO_BIN_EXE_flotilla"));
        bash.envs(PORTS.iter().map(|(_, variable)| variable).zip(&self.addresses[0]));
        let ended = run(bash.stdin(std::process::Stdio::null()));
        assert_eq!(
            ended.code,
            Some(0),
            "{what} fails: mend it, {MARK}\n{}{}",
            ended.stdout,
            ended.stderr
        );
    }

    fn with_paths(&self, text: &str) -> String {
        let root = path_text(self.root.path());
        // Mark first and replace afterwards, because the root's own path may contain one of the
        // folders.
        let marked = |text: String, folder: &&str| text.replace(folder, &format!("\0{folder}"));
        FOLDERS.iter().fold(text.to_owned(), marked).replace('\0', root)
    }

    fn translate(&self, what: &str, line: &str) -> String {
        let line = line.split(" # ").next().filter(|it| !it.starts_with('#')).unwrap_or_default();
        for path in line.split([' ', '=', '>', '<', '"', '\'']).filter(|it| it.starts_with('/')) {
            let is_known = FOLDERS.iter().chain(&REAL_PATHS).any(|known| path.starts_with(known));
            assert!(is_known, "{what} names {path}: use {FOLDERS:?}, {MARK}");
        }
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !".:-".contains(c);
        let words = line.split_inclusive(is_separator).map(|piece| {
            let word = piece.trim_end_matches(is_separator);
            self.address(what, word) + &piece[word.len()..]
        });
        let translated: String = words.collect();
        if !line.contains("--peer-addr 10.0.0.2:") {
            return self.with_paths(&translated);
        }
        // A node on the second machine has other ports and another disk.
        let own =
            PORTS.iter().zip(&self.addresses[1]).map(|((_, name), it)| format!("{name}={it} "));
        own.collect::<String>() + &self.with_paths(&translated.replace("/var/lib/", "/mnt/second/"))
    }

    /// The local replacement for `word`, if it is a host, a port or both.
    fn address(&self, what: &str, word: &str) -> String {
        let port_at = |port| PORTS.iter().position(|(known, _)| *known == port);
        let host_at = |host| HOSTS.iter().position(|names| names.contains(&host));
        let is_port = |it: &str| it.len() == 4 && it.parse::<u16>().is_ok();
        let is_host = word.parse::<std::net::IpAddr>().is_ok() || word.ends_with(".example.com");
        let found = match word.rsplit_once(':').filter(|(_, port)| is_port(port)) {
            Some((host, port)) => host_at(host)
                .zip(port_at(port))
                .map(|(host, port)| self.addresses[host][port].clone()),
            None if is_host => host_at(word).map(|_| "127.0.0.1".to_owned()),
            None if is_port(word) && (word.starts_with('7') || word.starts_with("63")) => {
                port_at(word).map(|port| port_of(&self.addresses[0][port]).to_owned())
            }
            None => Some(word.to_owned()),
        };
        found.unwrap_or_else(|| panic!("{what} names {word}: use an address of {HOSTS:?}, {MARK}"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let files = self.root.path().join("run").read_dir().unwrap().map(|it| it.unwrap().path());
        for file in files.filter(|file| file.extension().is_some_and(|it| it == "pid")) {
            kill_if_running(&file);
        }
    }
}

/// Kills the node whose process id is in the file `path`, if it still holds the file's lock.
/// Without the lock, the id may belong to another process by now.
fn kill_if_running(path: &Path) {
    let file = std::fs::File::open(path).unwrap();
    let pid = std::io::read_to_string(&file).unwrap().trim().parse().ok().and_then(Pid::from_raw);
    if let Some(pid) = pid.filter(|_| file.try_lock().is_err()) {
        // The process may have exited just now.
        let _ = kill_process(pid, Signal::KILL);
        file.lock().unwrap();
    }
}
