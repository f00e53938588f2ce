//! The result for each mutation, and the table of all results.

use std::fmt;

use flotilla_mutation::all::Mutation;

/// How a mutation was caught.
#[derive(Clone, Debug)]
pub struct Detection {
    /// The violated rule, or the product's own assertion.
    by: String,
    /// The message, shortened.
    said: String,
    /// The number of simulated runs until the mutation was caught.
    lives: u64,
    /// True if a scripted scene caught the mutation, and no simulated run did.
    is_scene: bool,
}

/// The result for a mutation.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The mutation was caught.
    Detection(Detection),
    /// The mutation was not caught.
    Missed {
        /// The number of simulated runs.
        lives: u64,
        /// How often the runs reached the mutation's code.
        reached: u64,
    },
    /// The same run or scene also fails without the bug, so the failure proves nothing about the
    /// mutation.
    BreaksWithout {
        /// The violation without the bug.
        found: String,
    },
}

/// The longest message in the table, in characters.
const MESSAGE_CHARS_MAX: usize = 110;

impl Detection {
    /// A mutation caught in a simulated run, after `lives` runs.
    pub fn in_life(found: &str, lives: u64) -> Detection {
        Detection { lives, is_scene: false, ..Detection::of(found) }
    }

    /// A mutation caught in a scene, after `lives` simulated runs missed it.
    pub fn in_scene(found: &str, lives: u64) -> Detection {
        Detection { lives, is_scene: true, ..Detection::of(found) }
    }

    fn of(found: &str) -> Detection {
        let first = found.lines().next().unwrap_or_default();
        let (by, said) = first.split_once(": ").unwrap_or((first, ""));
        let stopped_itself = by == "panic" || said.starts_with("a thread ended");
        let by = if stopped_itself { "the product's own assertion" } else { by };
        let mut said: String = said.chars().take(MESSAGE_CHARS_MAX).collect();
        // Cells must not contain the column separator.
        said = said.replace('|', "/");
        Detection { by: by.to_owned(), said, lives: 0, is_scene: false }
    }
}

impl fmt::Display for Detection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Detection { by, said, lives, is_scene, .. } = self;
        let means = match (*is_scene, *lives) {
            (false, lives) => format!("{lives}"),
            (true, 0) => "scene".to_owned(),
            (true, lives) => format!("scene, not in {lives}"),
        };
        write!(f, "{means} | {by} | {said}")
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Detection(caught) => caught.fmt(f),
            Outcome::Missed { lives, reached } => {
                write!(f, "NOT in {lives} | none | its place was reached {reached} times")
            }
            Outcome::BreaksWithout { found } => {
                let first = found.lines().next().unwrap_or_default();
                write!(f, "- | none | BREAKS WITHOUT IT TOO: {first}")
            }
        }
    }
}

/// The table of mutations.
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<(Mutation, Outcome)>,
}

impl Table {
    /// Adds a row.
    pub fn add(&mut self, mutation: Mutation, outcome: Outcome) {
        self.rows.push((mutation, outcome));
    }

    /// True if every mutation was caught.
    pub fn is_complete(&self) -> bool {
        self.rows.iter().all(|(_, outcome)| matches!(outcome, Outcome::Detection(_)))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| mutation | seeds | caught by | what was said |")?;
        writeln!(f, "| --- | --- | --- | --- |")?;
        for (mutation, outcome) in &self.rows {
            writeln!(f, "| {} | {outcome} |", mutation.name())?;
        }
        let caught =
            self.rows.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Detection(_)));
        write!(f, "{} of {} mutations were caught", caught.count(), self.rows.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_complete_only_if_all_are_caught() {
        let mut table = Table::default();
        table.add(Mutation::SuspectVotes, Outcome::Detection(Detection::in_life("promises: x", 3)));
        assert!(table.is_complete());
        let text = table.to_string();
        assert!(text.contains("| let a suspect replica vote | 3 | promises | x |"), "{text}");
        table.add(Mutation::ReuseReadId, Outcome::Missed { lives: 5, reached: 7 });
        assert!(!table.is_complete());
        assert!(table.to_string().ends_with("1 of 2 mutations were caught"));
    }

    #[test]
    fn assertions_of_the_product_are_distinguished() {
        for found in ["panic: terms go back", "liveness: a thread ended: no"] {
            let caught = Detection::in_life(found, 1);
            assert_eq!(caught.by, "the product's own assertion");
        }
        assert_eq!(
            Detection::in_scene("one leader: two", 0).to_string(),
            "scene | one leader | two"
        );
    }
}
