//! GlueSQL's own suites, except the one for custom functions.

use crate::sharded_store::ShardedStore;
use gluesql_core::prelude::Glue;

struct Database(Glue<ShardedStore>);

impl gluesql_test_suite::Tester<ShardedStore> for Database {
    fn new(_test: &str) -> Database {
        Database(Glue::new(ShardedStore::start()))
    }

    fn get_glue(&mut self) -> &mut Glue<ShardedStore> {
        &mut self.0
    }
}

macro_rules! suites {
    ($($name:ident: $generate:ident,)*) => {$(
        mod $name {
            use super::Database;
            use gluesql_test_suite::*;

            $generate!(test, Database);
        }
    )*};
}

suites! {
    store: generate_store_tests,
    transaction: generate_transaction_tests,
    index: generate_index_tests,
    alter_table: generate_alter_table_tests,
    alter_table_index: generate_alter_table_index_tests,
    transaction_alter_table: generate_transaction_alter_table_tests,
    transaction_index: generate_transaction_index_tests,
    metadata_table: generate_metadata_table_tests,
    metadata_index: generate_metadata_index_tests,
}
