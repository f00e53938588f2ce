//! Secondary indexes: one entry for each row, written in the row's transaction.

use super::order::{AFTER_ALL, SortKey, sort_key};
use super::tables::Table;
use super::{SqlStore, storage};
use chrono::Utc;
use flotilla::{BlockingTransaction, BlockingTyped};
use gluesql_core::ast::{IndexOperator, OrderByExpr};
use gluesql_core::data::{Key, SchemaIndex, SchemaIndexOrd, Value};
use gluesql_core::error::{IndexError, Result};
use gluesql_core::executor::{RowContext, evaluate_stateless};
use gluesql_core::plan::{StatementPlan, plan_scalar_expr};
use gluesql_core::planner;
use gluesql_core::store::{Index, IndexMut, Planner, RowIter, Store};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::ops::Range;

/// The indexed value, then the row's key.
type EntryKey = (SortKey, SortKey);

/// The indexed value with its type, which a sort key does not keep.
#[derive(Serialize, Deserialize)]
struct Indexed(Value);

stored_with_postcard!(Indexed);

impl SqlStore {
    fn entries(&self, table: &Table, index: &str) -> BlockingTyped<EntryKey, Indexed> {
        self.data(table).keyspace("indexes").keyspace(index).typed()
    }

    /// Adds a row to all indexes of its table, and returns the full keys of the entries.
    pub(super) fn put_entries(
        &self,
        tx: &BlockingTransaction,
        table: &Table,
        row: &Key,
        values: &[Value],
    ) -> Result<Vec<Vec<u8>>> {
        let columns = table.schema.column_defs.iter().flatten();
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        let mut keys = Vec::new();
        for index in &table.schema.indexes {
            let context = RowContext::RefVecData { columns: &columns, values };
            let expression = plan_scalar_expr(index.expr.clone());
            let value: Value = evaluate_stateless(Some(context), &expression)?.try_into()?;
            let key = (sort_key(&Key::try_from(&value)?), sort_key(row));
            let entries = self.entries(table, &index.name);
            entries.put_in(tx, &key, &Indexed(value));
            keys.push(entries.key(&key).into());
        }
        Ok(keys)
    }

    fn table_with_index(&self, name: &str, index: &str) -> Result<Table> {
        let table = self.find_table(name)?.ok_or_else(|| IndexError::TableNotFound(name.into()))?;
        match table.schema.indexes.iter().any(|known| known.name == index) {
            true => Ok(table),
            false => Err(IndexError::IndexNameDoesNotExist(index.into()).into()),
        }
    }
}

impl IndexMut for SqlStore {
    fn create_index(&mut self, name: &str, index: &str, column: &OrderByExpr) -> Result<()> {
        let mut table = self.table(name)?;
        if table.schema.indexes.iter().any(|known| known.name == index) {
            return Err(IndexError::IndexNameAlreadyExists(index.into()).into());
        }
        table.schema.indexes.push(SchemaIndex {
            name: index.into(),
            expr: column.expr.clone(),
            order: SchemaIndexOrd::Both,
            created: Utc::now().naive_utc(),
        });
        self.write(|store, tx| {
            store.put_table(tx, &table);
            for row in store.scan_data(name)? {
                let (key, values) = row?;
                store.put_row(tx, &table, key, values)?;
            }
            Ok(())
        })
    }

    fn drop_index(&mut self, name: &str, index: &str) -> Result<()> {
        let mut table = self.table_with_index(name, index)?;
        table.schema.indexes.retain(|known| known.name != index);
        self.write(|store, tx| {
            store.put_table(tx, &table);
            tx.delete_range(store.entries(&table, index).keyspace().range(..));
            Ok(())
        })
    }
}

impl Index for SqlStore {
    fn scan_indexed_data<'a>(
        &'a self,
        name: &str,
        index: &str,
        ascending: Option<bool>,
        condition: Option<(&IndexOperator, Value)>,
    ) -> Result<RowIter<'a>> {
        let table = self.table_with_index(name, index)?;
        let entries = self.entries(&table, index).at(self.view());
        let (mut scan, mut filter) = (entries.scan(..), None);
        // GlueSQL passes a literal in its own type, and only an entry shows the type of the index.
        if let Some((operator, operand)) = condition
            && let Some((_, Indexed(sample))) = entries.first(..).map_err(storage)?
        {
            match in_type_of(&sample, &operand) {
                Some(operand) => scan = entries.scan(range(operator, &operand.try_into()?)),
                None => filter = Some((operator.clone(), operand)),
            }
        }
        if ascending == Some(false) {
            scan = scan.reverse();
        }
        let matching = scan.filter(move |entry| match (entry, &filter) {
            (Ok((_, Indexed(value))), Some((operator, operand))) => holds(value, operator, operand),
            _ => true,
        });
        let rows = self.rows(&table).at(self.view());
        Ok(Box::new(matching.map(move |entry| {
            let ((_, key), _) = entry.map_err(storage)?;
            // Before the commit, two reads may be of different moments.
            let row = rows.get(&key).map_err(storage)?;
            let row = row.ok_or_else(|| storage("a row has changed: repeat the transaction"))?;
            Ok((row.key, row.values))
        })))
    }
}

/// Converts an operand, unless that changes it, as it would change 1.5 for an index of integers.
fn in_type_of(sample: &Value, operand: &Value) -> Option<Value> {
    let (Some(wanted), Some(given)) = (sample.get_type(), operand.get_type()) else {
        return Some(operand.clone());
    };
    if wanted == given {
        return Some(operand.clone());
    }
    let converted = operand.cast(&wanted).ok()?;
    // `INSERT` parses text and rounds floats in the same way.
    let is_as_stored = matches!(operand, Value::Str(_)) || matches!(sample, Value::F32(_));
    (is_as_stored || converted.cast(&given).ok()? == *operand).then_some(converted)
}

/// The entries that meet a condition. GlueSQL requires that `NULL` counts as the greatest value.
fn range(operator: &IndexOperator, operand: &Key) -> Range<EntryKey> {
    let (start, end) = ((vec![], vec![]), (AFTER_ALL.into(), vec![]));
    let (before, after) = ((sort_key(operand), vec![]), (sort_key(operand), AFTER_ALL.into()));
    match operator {
        IndexOperator::Lt => start..before,
        IndexOperator::LtEq => start..after,
        IndexOperator::Eq => before..after,
        IndexOperator::GtEq => before..end,
        IndexOperator::Gt => after..end,
    }
}

fn holds(value: &Value, operator: &IndexOperator, operand: &Value) -> bool {
    // GlueSQL compares in the type of the left side, which must not round the operand.
    operand.evaluate_cmp(value).map(Ordering::reverse).is_some_and(|order| match operator {
        IndexOperator::Lt => order.is_lt(),
        IndexOperator::LtEq => order.is_le(),
        IndexOperator::Eq => order.is_eq(),
        IndexOperator::GtEq => order.is_ge(),
        IndexOperator::Gt => order.is_gt(),
    })
}

impl Planner for SqlStore {
    /// GlueSQL's default passes, and the one that chooses indexes.
    fn plan(&self, mut plan: StatementPlan) -> Result<StatementPlan> {
        let schemas = planner::fetch_schema_map(self, &plan)?;
        planner::validate(&schemas, &plan)?;
        plan = planner::plan_schemaless(&schemas, plan)?;
        for pass in [planner::plan_primary_key, planner::plan_index, planner::plan_hash_join] {
            plan = pass(&schemas, plan);
        }
        Ok(planner::plan_aggregate(plan))
    }
}
