//! `ALTER TABLE`. A new name changes only the table's record. GlueSQL's default methods add and
//! drop columns by rewriting all rows, which the transaction makes atomic.

use super::SqlStore;
use super::tables::Table;
use gluesql_core::ast::{Expr, Function};
use gluesql_core::error::{AlterError, AlterTableError, Result};
use gluesql_core::store::{AlterTable, StoreMut};

impl SqlStore {
    fn table_to_alter(&self, name: &str) -> Result<Table> {
        self.find_table(name)?.ok_or_else(|| AlterTableError::TableNotFound(name.into()).into())
    }
}

impl AlterTable for SqlStore {
    fn rename_schema(&mut self, old: &str, new: &str) -> Result<()> {
        let mut table = self.table_to_alter(old)?;
        if self.find_table(new)?.is_some() {
            return Err(AlterError::TableAlreadyExists(new.into()).into());
        }
        self.write(|store, tx| {
            store.tables().delete_in(tx, &table.schema.table_name);
            table.schema.table_name = new.into();
            store.put_table(tx, &table);
            Ok(())
        })
    }

    fn rename_column(&mut self, name: &str, old: &str, new: &str) -> Result<()> {
        let mut schema = self.table_to_alter(name)?.schema;
        let Some(columns) = &mut schema.column_defs else {
            return Err(AlterTableError::SchemalessTableFound(name.into()).into());
        };
        match [old, new].map(|name| columns.iter().position(|column| column.name == name)) {
            [_, Some(_)] => return Err(AlterTableError::AlreadyExistingColumn(new.into()).into()),
            [None, _] => return Err(AlterTableError::RenamingColumnNotFound.into()),
            [Some(at), None] => columns[at].name = new.into(),
        }
        for index in &mut schema.indexes {
            rename_in(&mut index.expr, old, new);
        }
        self.insert_schema(&schema)
    }
}

/// Renames a column in the kinds of expressions that GlueSQL allows in an index.
fn rename_in(expression: &mut Expr, old: &str, new: &str) {
    match expression {
        Expr::Identifier(name) if name == old => *name = new.into(),
        Expr::Nested(expr) | Expr::UnaryOp { expr, .. } => rename_in(expr, old, new),
        Expr::BinaryOp { left, right, .. } => {
            rename_in(left, old, new);
            rename_in(right, old, new);
        }
        Expr::Function(function) => {
            if let Function::Cast { expr, .. } = &mut **function {
                rename_in(expr, old, new);
            }
        }
        _ => {}
    }
}
