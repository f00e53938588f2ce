//! Property files of YCSB's core workload.
//!
//! Such files also hold settings of other stores, and YCSB's template lists everything with its
//! default. Properties that cannot change the load (the table's name, the presentation of
//! measurements, a driver's `redis.host`) are ignored. Properties that would change the load but
//! are not supported here, and unknown names, are refused, all in one error.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use flotilla::settings::typed;

use super::{Distribution, Workload};
use crate::load::keys::KeyFormat;
use crate::load::target::OperationKind;

/// YCSB properties that do not affect this benchmark's load. Properties with a dot in their name,
/// which configure drivers and measurements, are ignored too.
const IGNORED: [&str; 23] = [
    "columnfamily",
    "core_workload_insertion_retry_interval",
    "core_workload_insertion_retry_limit",
    "db",
    "exporter",
    "exportfile",
    "fieldlengthhistogram",
    "fieldnameprefix",
    "hosts",
    "hotspotdatafraction",
    "hotspotopnfraction",
    "insertcount",
    "label",
    "latencytrackederrors",
    "measurementtype",
    "minfieldlength",
    "port",
    "readallfields",
    "readallfieldsbyname",
    "reportlatencyforeacherror",
    "table",
    "writeallfields",
    "zeropadding",
];

/// Properties that are replaced by flags of `flotilla-bench`, so that one file can be run in many
/// ways.
const FLAGS: [(&str, &str); 4] = [
    ("maxexecutiontime", "--duration"),
    ("operationcount", "--duration"),
    ("target", "--rate"),
    ("threadcount", "--clients"),
];

/// Properties of which only one value is supported, which is YCSB's default.
const ONLY: [(&str, &str); 5] = [
    ("dataintegrity", "false"),
    ("fieldlengthdistribution", "constant"),
    ("insertstart", "0"),
    ("minscanlength", "1"),
    ("scanlengthdistribution", "uniform"),
];

/// Kinds of operations, the properties with their shares, and YCSB's defaults.
const SHARES: [(OperationKind, &str, f64); 5] = [
    (OperationKind::Get, "readproportion", 0.95),
    (OperationKind::Put, "updateproportion", 0.05),
    (OperationKind::Insert, "insertproportion", 0.0),
    (OperationKind::Scan, "scanproportion", 0.0),
    (OperationKind::ReadModifyWrite, "readmodifywriteproportion", 0.0),
];

impl Workload {
    /// The workload that `text` describes, one property per line.
    ///
    /// # Errors
    ///
    /// If a property is invalid or not supported; the error lists all of them.
    pub fn from_properties(name: &str, text: &str) -> anyhow::Result<Workload> {
        let mut properties = read(text)?;
        refuse_others(&mut properties)?;
        let shares = SHARES.map(|(kind, property, default)| {
            number(&mut properties, property, default).map(|share| (kind, share))
        });
        let shares = shares.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(shares.iter().all(|(_, share)| *share >= 0.0), "a share is negative");
        // As in YCSB, shares need not add up to 1.
        let sum: f64 = shares.iter().map(|(_, share)| share).sum();
        ensure!(sum > 0.0, "all shares are 0: nothing would be done");
        let mix: Vec<_> = shares
            .into_iter()
            .filter(|(_, share)| *share > 0.0)
            .map(|(kind, share)| (kind, share / sum))
            .collect();

        let scan_rows_max: u32 = number(&mut properties, "maxscanlength", 1_000)?;
        ensure!(scan_rows_max > 0, "maxscanlength must be 1 or more");
        let keys = number(&mut properties, "recordcount", 0_u64)?;
        ensure!(keys > 0, "recordcount is missing: how many keys are there?");
        let fields: usize = number(&mut properties, "fieldcount", 10)?;
        let field_bytes: usize = number(&mut properties, "fieldlength", 100)?;
        let value_bytes = fields.checked_mul(field_bytes).context("values are too long")?;
        let workload = Workload {
            name: name.to_owned(),
            mix,
            keys,
            value_bytes,
            distribution: distribution(&properties)?,
            scan_rows_max,
            key_format: key_format(&properties)?,
        };
        workload.check()?;
        Ok(workload)
    }
}

/// A note for each property that is ignored because a flag replaces it.
pub(super) fn left_to_flags(text: &str) -> Vec<String> {
    let properties = read(text).unwrap_or_default();
    let given = |(name, flag): &(&str, &str)| {
        let value = properties.get(*name).filter(|value| !value.is_empty())?;
        Some(format!("{name}={value} is ignored in the file: use {flag}"))
    };
    FLAGS.iter().filter_map(given).collect()
}

/// Removes properties without effect, and refuses those that are unknown or not supported.
fn refuse_others(properties: &mut BTreeMap<String, String>) -> anyhow::Result<()> {
    let mut problems = Vec::new();
    for (name, only) in ONLY {
        match properties.remove(name) {
            Some(given) if !given.eq_ignore_ascii_case(only) => {
                problems.push(format!("{name}={given} is not supported: only {only}"));
            }
            _ => {}
        }
    }
    match properties.remove("workload") {
        Some(class) if class.rsplit('.').next() != Some("CoreWorkload") => {
            problems.push(format!("workload={class} is not supported: only CoreWorkload"));
        }
        _ => {}
    }
    problems.extend(distribution(properties).err().map(|error| error.to_string()));
    problems.extend(key_format(properties).err().map(|error| error.to_string()));
    const USED: [&str; 6] = [
        "requestdistribution",
        "insertorder",
        "maxscanlength",
        "recordcount",
        "fieldcount",
        "fieldlength",
    ];
    let is_known = |name: &str| {
        name.contains('.')
            || USED.contains(&name)
            || IGNORED.contains(&name)
            || FLAGS.iter().any(|(flag, _)| *flag == name)
            || SHARES.iter().any(|(_, share, _)| *share == name)
    };
    let unknown = properties.keys().filter(|name| !is_known(name));
    problems.extend(unknown.map(|name| format!("unknown property {name}")));
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

fn distribution(properties: &BTreeMap<String, String>) -> anyhow::Result<Distribution> {
    Ok(match word(properties, "requestdistribution", "uniform").as_str() {
        "uniform" => Distribution::Uniform,
        "zipfian" => Distribution::Zipfian,
        "latest" => Distribution::Latest,
        "sequential" => Distribution::Sequential,
        other => {
            bail!("requestdistribution={other} is unknown: uniform, zipfian, latest or sequential")
        }
    })
}

fn key_format(properties: &BTreeMap<String, String>) -> anyhow::Result<KeyFormat> {
    Ok(match word(properties, "insertorder", "hashed").as_str() {
        "hashed" => KeyFormat::Spread,
        "ordered" => KeyFormat::Redis,
        other => bail!("insertorder={other} is unknown: hashed or ordered"),
    })
}

/// Parses properties as Java does: `name=value`, `name: value` or `name value`; a backslash at the
/// end of a line continues it; empty lines and lines that begin with `#` or `!` are ignored; the
/// last of several assignments counts. Names are converted to lower case: YCSB's own names have no
/// capitals, but its manual spells some with capitals.
fn read(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut properties = BTreeMap::new();
    let mut lines = (1..).zip(text.lines().map(str::trim));
    while let Some((number, line)) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut line = line.to_owned();
        while let Some(begun) = line.strip_suffix('\\') {
            line = format!("{begun}{}", lines.next().map_or("", |(_, line)| line));
        }
        let Some((name, rest)) =
            line.split_once(|c: char| c == '=' || c == ':' || c.is_whitespace())
        else {
            bail!("line {number}: `{line}` is no property: write name=value");
        };
        let value = match line.as_bytes()[name.len()] {
            b'=' | b':' => rest,
            // A separator may still follow the spaces.
            _ => rest.trim_start().trim_start_matches(['=', ':']),
        };
        properties.insert(name.to_ascii_lowercase(), typed::unquoted(value).to_owned());
    }
    Ok(properties)
}

fn word(properties: &BTreeMap<String, String>, name: &str, default: &str) -> String {
    properties.get(name).map_or_else(|| default.to_owned(), |word| word.to_ascii_lowercase())
}

fn number<T: std::str::FromStr>(
    properties: &mut BTreeMap<String, String>,
    name: &str,
    default: T,
) -> anyhow::Result<T> {
    match properties.remove(name) {
        None => Ok(default),
        Some(text) => {
            text.parse().ok().with_context(|| format!("{name}={text} is not a valid number"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// YCSB's own file for its workload E, without its comments.
    const WORKLOAD_E: &str = "recordcount=1000\noperationcount=1000\n\
        workload=site.ycsb.workloads.CoreWorkload\n\nreadallfields=true\n\nreadproportion=0\n\
        updateproportion=0\nscanproportion=0.95\ninsertproportion=0.05\n\n\
        requestdistribution=zipfian\n\nmaxscanlength=100\n\nscanlengthdistribution=uniform\n";

    #[test]
    fn ycsbs_own_file_is_the_workload_of_that_name() {
        let read = Workload::from_properties("e", WORKLOAD_E).unwrap();
        let mut named = Workload { keys: 1_000, ..Workload::named("e").unwrap() };
        named.mix.reverse();
        assert_eq!(read, named);
    }

    #[test]
    fn defaults_are_ycsbs() {
        let workload = Workload::from_properties("x", "# nothing\nrecordcount=5").unwrap();
        assert_eq!(workload.mix, [(OperationKind::Get, 0.95), (OperationKind::Put, 0.05)]);
        assert_eq!(workload.distribution, Distribution::Uniform);
        assert_eq!((workload.value_bytes, workload.scan_rows_max), (1_000, 1_000));
    }

    /// Every property of YCSB's `workload_template`, including those that it comments out.
    const TEMPLATE: &str = "\
        # Yahoo! Cloud System Benchmark\n# Workload Template: Default Values\n#\n# \n\
        workload=site.ycsb.workloads.CoreWorkload\nrecordcount=1000000\noperationcount=3000000\n\
        #insertcount=\ninsertstart=0\nfieldcount=10\nfieldlength=100\nreadallfields=true\n\
        writeallfields=false\nfieldlengthdistribution=constant\n#fieldlengthdistribution=uniform\n\
        readproportion=0.95\nupdateproportion=0.05\ninsertproportion=0\nreadmodifywriteproportion=0\n\
        scanproportion=0\nmaxscanlength=1000\nscanlengthdistribution=uniform\ninsertorder=hashed\n\
        requestdistribution=zipfian\nhotspotdatafraction=0.2\nhotspotopnfraction=0.8\n\
        #maxexecutiontime= \ntable=usertable\n#columnfamily=\nmeasurementtype=histogram\n\
        #measurement.raw.output_file = /a/file\n# measurement.trackjvm = false\n\
        histogram.buckets=1000\ntimeseries.granularity=1000\n# reportlatencyforeacherror=false\n\
        # latencytrackederrors=\"a,b\"\n# core_workload_insertion_retry_limit = 0\n\
        # core_workload_insertion_retry_interval = 3";

    #[test]
    fn ycsbs_template_has_the_defaults_with_and_without_its_commented_properties() {
        let all = TEMPLATE.lines().map(|line| match line.trim_start_matches(['#', ' ']) {
            property if property.contains('=') && !property.contains("uniform") => property,
            _ => line,
        });
        for text in [TEMPLATE.to_owned(), all.collect::<Vec<_>>().join("\r\n")] {
            let read = Workload::from_properties("b", &text).unwrap();
            assert_eq!(
                read,
                Workload { keys: 1_000_000, scan_rows_max: 1_000, ..Workload::named("b").unwrap() }
            );
            assert!(left_to_flags(&text)[..].iter().any(|note| note.contains("--duration")));
        }
    }

    #[test]
    fn properties_may_be_written_in_every_way_that_java_takes() {
        let meant =
            Workload::from_properties("x", "recordcount=5\nrequestdistribution=latest").unwrap();
        for text in [
            "recordcount: 5\nrequestdistribution:latest",
            "  recordcount = 5  \r\n! nothing\r\n\trequestdistribution\tlatest\r\n",
            "RecordCount 5\nrequestDistribution=\"Latest\"\nredis.host=127.0.0.1\nthreadcount=4",
            "recordcount=7\nrecordcount=\\\n   5\nrequestdistribution=lat\\\r\n  est",
        ] {
            assert_eq!(Workload::from_properties("x", text).unwrap(), meant, "{text}");
        }
    }

    #[test]
    fn invalid_properties_are_refused_with_the_reason() {
        for (line, words) in [
            ("readpropotion=0.2", "unknown property readpropotion"),
            ("workload=site.ycsb.workloads.RestWorkload", "only CoreWorkload"),
            (
                "insertstart=5\nfoo=1",
                "insertstart=5 is not supported: only 0; unknown property foo",
            ),
            ("requestdistribution=hotspot", "requestdistribution=hotspot is unknown"),
            ("scanlengthdistribution=zipfian", "only uniform"),
            ("fieldlengthdistribution=uniform", "only constant"),
            ("readproportion=x", "readproportion=x is not a valid number"),
            ("nonsense", "line 2: `nonsense` is no property"),
            ("fieldlength=1", "cannot identify their writers"),
            ("readproportion=0\nupdateproportion=0", "all shares are 0"),
            ("recordcount=0", "recordcount is missing"),
        ] {
            let error = Workload::from_properties("x", &format!("recordcount=5\n{line}"));
            let error = format!("{:#}", error.unwrap_err());
            assert!(error.contains(words), "{line}: {error}");
        }
    }
}
