//! A brute-force linearizability checker that tries every order: slow, but simple enough to trust.

use flotilla_bench::judge::history::{Action, Line};

/// True if some order of the operations explains them. All use one key, which is absent at first.
pub fn is_linearizable(lines: &[Line]) -> bool {
    let operations: Vec<(&Line, Action)> =
        lines.iter().map(|line| (line, line.action().unwrap())).collect();
    let left = (0..operations.len()).collect::<Vec<usize>>();
    try_all(&operations, &left, &None)
}

fn try_all(operations: &[(&Line, Action)], left: &[usize], content: &Option<String>) -> bool {
    if left.iter().all(|at| operations[*at].0.is_unknown()) {
        return true;
    }
    left.iter().any(|at| {
        let (line, deed) = &operations[*at];
        let comes_too_late = left.iter().any(|other| {
            let other = operations[*other].0;
            !other.is_unknown() && other.ret < line.call
        });
        if comes_too_late {
            return false;
        }
        let Some(after) = apply(deed, content) else { return false };
        let rest: Vec<usize> = left.iter().copied().filter(|other| other != at).collect();
        try_all(operations, &rest, &after)
    })
}

/// The content after `deed`; `None` if `deed` would have returned a different result.
fn apply(deed: &Action, content: &Option<String>) -> Option<Option<String>> {
    match deed {
        Action::Get(read) => (read == content).then(|| content.clone()),
        Action::Put(value) => Some(Some(value.clone())),
        Action::Delete(None) => Some(None),
        Action::Delete(Some(found)) => (*found == content.is_some()).then_some(None),
        Action::CompareAndSwap { old, new, swapped } => {
            let swaps = old == content;
            let after = if swaps { Some(new.clone()) } else { content.clone() };
            swapped.is_none_or(|swapped| swapped == swaps).then_some(after)
        }
        Action::ReadModifyWrite { read, new } => {
            let fits = read.as_ref().is_none_or(|read| read == content);
            fits.then(|| Some(new.clone()))
        }
        Action::Add { by, sum } => {
            let before: i64 = content.as_ref().map_or(0, |text| text.parse().unwrap());
            let after = before + by;
            sum.is_none_or(|sum| sum == after).then(|| Some(after.to_string()))
        }
        Action::Renew(_) | Action::Other => Some(content.clone()),
    }
}
