//! The command `scale --nodes`, as users run it, with and without access to control groups.

use std::process::Command;

use flotilla_bench::report::result::{Document, Kind};

#[test]
fn a_sweep_over_nodes_counts_the_work_of_each_cluster_and_leaves_nothing_behind() {
    let (data, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let arguments = "scale --nodes 1,3 --rounds 1 --shards-per-node 1 --clients-per-node 1 \
        --pipeline 4 --keys 100 --cpu-share 50% --settle 0 --warmup 0 --duration 200ms";
    let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla-bench"));
    command.args(arguments.split(' ')).arg("--dir").arg(data.path()).arg("--out").arg(out.path());
    let output = command.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && !said.contains("cannot remove"), "{said}");
    assert!(said.contains("get, connect, 3 nodes") && said.contains("× smallest"), "{said}");
    assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    let page = std::fs::read_to_string(out.path().join("report.html")).unwrap();
    assert!(page.contains("Throughput over nodes"));

    let document = Document::read(out.path()).unwrap();
    assert_eq!((document.kind, document.results.len()), (Kind::Nodes, 8));
    for result in &document.results {
        let work = result.cluster.as_ref().unwrap();
        assert_eq!(work.cpu_share.is_none(), said.contains("no CPU limit"), "{said}");
        assert_eq!(Some(work.leaders.iter().sum()), result.settings.shards);
        assert_eq!(work.node_cpu_us_per_op.len(), work.nodes());
        if result.name.starts_with("put") {
            assert!(work.entries_per_op > Some(0.0) && work.syncs_per_op > Some(0.0), "{work:?}");
        }
        if result.name == "put, redis, 3 nodes" {
            assert!(work.frames_per_op > Some(0.0) && work.forwards_per_op > Some(0.0), "{work:?}");
        }
    }
}
