//! What GlueSQL's suites leave out: concurrent connections, failed statements, and rarer indexes.

use crate::sharded_store::ShardedStore;
use flotilla_backends::sql::SqlStore;
use gluesql_core::prelude::{Error, Glue, Payload};

/// Words of `flotilla::Error::Conflict`.
const CONFLICT: &str = "other writes changed";

/// Two connections to a database with an indexed table.
fn connections() -> (Glue<ShardedStore>, Glue<SqlStore>) {
    let mut one = Glue::new(ShardedStore::start());
    one.execute("CREATE TABLE crew (name TEXT PRIMARY KEY, age INT, watch INT)").unwrap();
    one.execute("INSERT INTO crew VALUES ('Ada', 30, 1), ('Bo', 40, 1)").unwrap();
    one.execute("CREATE INDEX by_watch ON crew (watch)").unwrap();
    assert_eq!(one.storage.db.shards().unwrap().len(), 3, "table and index each have a border");
    let other = Glue::new(SqlStore::new(&one.storage.db, "sql"));
    (one, other)
}

/// The first column of a query's rows.
fn column(sql: &mut Glue<ShardedStore>, query: &str) -> Vec<String> {
    let Payload::Select { rows, .. } = sql.execute(query).unwrap().remove(0) else {
        panic!("{query} is no query");
    };
    rows.iter().map(|row| String::from(&row[0])).collect()
}

#[track_caller]
fn assert_fails(result: Result<Vec<Payload>, Error>, words: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(words), "{error}");
}

#[test]
fn write_skew_is_refused() {
    let (mut one, mut other) = connections();
    one.execute("BEGIN; SELECT * FROM crew; DELETE FROM crew WHERE name = 'Ada'").unwrap();
    other.execute("BEGIN; SELECT * FROM crew; DELETE FROM crew WHERE name = 'Bo'; COMMIT").unwrap();
    assert_fails(one.execute("COMMIT"), CONFLICT);
    assert_eq!(column(&mut one, "SELECT name FROM crew"), ["Ada"]);
}

#[test]
fn only_a_phantom_in_the_range_that_was_read_is_a_conflict() {
    let (mut one, mut other) = connections();
    let fill = |name: &str, watch: u8| {
        let insert = format!("INSERT INTO crew VALUES ('{name}', 20, {watch})");
        format!("BEGIN; SELECT * FROM crew WHERE watch = {watch}; {insert}")
    };
    one.execute(fill("Cy", 2)).unwrap();
    other.execute(fill("Di", 2) + "; COMMIT").unwrap();
    assert_fails(one.execute("COMMIT"), CONFLICT);

    one.execute(fill("Ed", 3)).unwrap();
    other.execute(fill("Flo", 4) + "; COMMIT").unwrap();
    one.execute("COMMIT").unwrap();
    assert_eq!(column(&mut one, "SELECT name FROM crew WHERE watch > 1"), ["Di", "Ed", "Flo"]);
}

#[test]
fn no_row_misses_a_concurrent_index() {
    let (index, insert) =
        ("CREATE INDEX by_age ON crew (age)", "INSERT INTO crew VALUES ('Cy', 20, 2)");
    for (slow, fast) in [(index, insert), (insert, index)] {
        let (mut one, mut other) = connections();
        one.execute(format!("BEGIN; {slow}")).unwrap();
        other.execute(fast).unwrap();
        assert_fails(one.execute("COMMIT"), CONFLICT);
        one.execute(slow).unwrap();
        assert_eq!(column(&mut one, "SELECT name FROM crew ORDER BY age"), ["Cy", "Ada", "Bo"]);
    }
}

#[test]
fn half_of_a_statement_is_never_committed() {
    let (mut sql, _) = connections();
    sql.execute("CREATE INDEX inverse ON crew (100 / age); BEGIN").unwrap();
    assert_fails(sql.execute("INSERT INTO crew VALUES ('Cy', 20, 2), ('Di', 0, 2)"), "zero");
    assert_fails(sql.execute("COMMIT"), "rolled back");
    assert_eq!(column(&mut sql, "SELECT name FROM crew"), ["Ada", "Bo"]);
}

#[test]
fn indexes_follow_their_table_until_it_is_dropped() {
    let (mut sql, _) = connections();
    assert_fails(sql.execute("ALTER TABLE crew RENAME TO crew"), "already exists");
    assert_fails(sql.execute("ALTER TABLE crew DROP COLUMN name"), "primary key");
    for change in ["DROP COLUMN age", "RENAME COLUMN watch TO shift", "RENAME TO staff"] {
        sql.execute(format!("ALTER TABLE crew {change}")).unwrap();
    }
    sql.execute("UPDATE staff SET shift = 2 WHERE name = 'Ada'").unwrap();
    // Only the index gives this order.
    assert_eq!(column(&mut sql, "SELECT name FROM staff WHERE shift > 0"), ["Bo", "Ada"]);
    sql.execute("DROP TABLE staff").unwrap();
    assert_eq!(sql.storage.db.count(..).unwrap(), 1, "only the sequence is left");
}

#[test]
fn an_index_of_integers_does_not_round_the_operand() {
    let (mut sql, _) = connections();
    for (condition, rows) in [("< 1.5", 2), ("= 1.5", 0), (">= 1.5", 0), ("> 0.5", 2)] {
        let names = column(&mut sql, &format!("SELECT name FROM crew WHERE watch {condition}"));
        assert_eq!(names.len(), rows, "{condition}");
    }
}

#[test]
fn an_index_orders_values_and_converts_literals() {
    let mut sql = Glue::new(ShardedStore::start());
    let numbers = ["-1.5", "-1.05", "0", "1.05", "1.5", "2"];
    for (kind, ascending) in [
        ("INT8", &["-3", "1", "2"][..]),
        ("FLOAT32", &numbers),
        ("FLOAT", &numbers),
        ("DECIMAL", &numbers),
        ("DATE", &["'1969-12-31'", "DATE '2020-01-01'"]),
        ("TEXT", &["''", "'a'", "'ab'", "'b'"]),
    ] {
        sql.execute(format!("DROP TABLE IF EXISTS t; CREATE TABLE t (v {kind})")).unwrap();
        sql.execute(format!("INSERT INTO t VALUES ({})", ascending.join("), ("))).unwrap();
        let all = column(&mut sql, "SELECT v FROM t");
        sql.execute("CREATE INDEX by_v ON t (v)").unwrap();
        for (at, literal) in ascending.iter().enumerate() {
            let expected = [&all[..at], &all[..=at], &all[at..=at], &all[at..], &all[at + 1..]];
            for (operator, rows) in ["<", "<=", "=", ">=", ">"].into_iter().zip(expected) {
                let query = format!("SELECT v FROM t WHERE v {operator} {literal}");
                assert_eq!(column(&mut sql, &query), rows, "{kind}: {query}");
            }
        }
    }
}
