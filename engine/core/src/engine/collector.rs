//! The metrics of an engine as one collector in a program's own registry.
//!
//! The metrics of two engines have the same names, which a registry accepts only once. So each engine is
//! registered as one collector, whose name becomes a label of all its metrics.
//!
//! What is absent: metrics of the process (`process_*`), which belong to the program.

use super::local_nodes::LocalNodes;
use flotilla_shard::NodeId;
use prometheus::Registry;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{LabelPair, MetricFamily};
use std::fmt;
use std::sync::{Arc, Weak};

/// The metrics of an engine, created by [`Engine::collector`](crate::Engine::collector).
pub struct EngineCollector {
    name: String,
    /// Identifies the collector: registries compare collectors by their descriptions.
    described: Desc,
    nodes: Weak<LocalNodes>,
}

impl EngineCollector {
    pub(super) fn new(name: String, nodes: &Arc<LocalNodes>) -> EngineCollector {
        let labels = [("engine".to_owned(), name.clone())].into();
        let help = "All metrics of an engine.".to_owned();
        let described = Desc::new("flotilla_engine".to_owned(), help, Vec::new(), labels)
            .expect("a label may have any value");
        EngineCollector { name, described, nodes: Arc::downgrade(nodes) }
    }

    fn families_of(&self, registry: &Registry, replica: Option<NodeId>) -> Vec<MetricFamily> {
        let mut own = vec![label("engine", self.name.clone())];
        own.extend(replica.map(|node| label("replica", node.to_string())));
        let mut families = registry.gather();
        families.retain(|family| !family.name().starts_with("process_"));
        for metric in families.iter_mut().flat_map(|family| family.mut_metric()) {
            let mut labels = metric.take_label();
            labels.extend(own.iter().cloned());
            metric.set_label(labels);
        }
        families
    }
}

impl Collector for EngineCollector {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.described]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let Some(nodes) = self.nodes.upgrade().filter(|nodes| !nodes.have_stopped()) else {
            return Vec::new();
        };
        let members = nodes.members();
        if members.len() < 2 {
            return self.families_of(nodes.registries()[0], None);
        }
        members.iter().flat_map(|it| self.families_of(&it.registry, Some(it.node.id()))).collect()
    }
}

impl fmt::Debug for EngineCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineCollector").field("name", &self.name).finish_non_exhaustive()
    }
}

fn label(name: &str, value: String) -> LabelPair {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value);
    label
}
