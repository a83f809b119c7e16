//! Judges each statement of a script while SQLite prepares it.
//!
//! Refused: other databases, extensions, and every PRAGMA that is not on a list of harmless ones. Transaction
//! statements are only noted, because an outer `BEGIN … COMMIT` is allowed and left out (`session.rs`).

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::{
    Connection,
    hooks::{AuthAction, AuthContext, Authorization, TransactionOperation},
};

/// PRAGMAs that only read, or that change a number in the database's header.
const HARMLESS: [&str; 27] = [
    "analysis_limit",
    "application_id",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "defer_foreign_keys",
    "encoding",
    "foreign_key_check",
    "foreign_key_list",
    "freelist_count",
    "function_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "module_list",
    "optimize",
    "page_count",
    "pragma_list",
    "quick_check",
    "recursive_triggers",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// PRAGMAs whose value may be read but not changed.
const READ_ONLY: [&str; 9] = [
    "auto_vacuum",
    "cache_size",
    "foreign_keys",
    "journal_mode",
    "locking_mode",
    "page_size",
    "schema_version",
    "synchronous",
    "temp_store",
];

/// The findings about the statement that was prepared last.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The transaction that the statement begins or ends.
    pub(crate) transaction: Option<TransactionOperation>,
    /// The reason why it is refused.
    pub(crate) refusal: Option<String>,
    /// True if the connection may behave differently afterwards: a setting, or a temporary table.
    pub(crate) changes_connection: bool,
    /// True if the statement inserts rows.
    pub(crate) inserts: bool,
    /// True if the statement does more than read or change rows.
    pub(crate) is_special: bool,
}

/// Watches a connection; see the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Guard(Arc<Mutex<Findings>>);

impl Guard {
    /// Judges all statements that this connection prepares from now on.
    pub(crate) fn watch(connection: &mut Connection) -> rusqlite::Result<Self> {
        let guard = Self::default();
        let findings = guard.0.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| judge(context, &findings)))?;
        Ok(guard)
    }

    /// Returns the findings since the last call.
    pub(crate) fn take(&self) -> Findings {
        std::mem::take(&mut self.0.lock())
    }
}

fn judge(context: AuthContext<'_>, findings: &Mutex<Findings>) -> Authorization {
    let action = context.action;
    match action {
        AuthAction::Select
        | AuthAction::Read { .. }
        | AuthAction::Recursive
        | AuthAction::Function { .. }
        | AuthAction::Insert { .. }
        | AuthAction::Update { .. }
        | AuthAction::Delete { .. } => {}
        _ => {
            let mut findings = findings.lock();
            findings.is_special = true;
            findings.changes_connection |= context.database_name == Some("temp");
        }
    }
    let refusal = match action {
        AuthAction::Transaction { operation } => {
            findings.lock().transaction = Some(operation);
            return Authorization::Allow;
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } => {
            "a script has one database: ATTACH, DETACH and VACUUM are not available".to_owned()
        }
        AuthAction::Function { function_name }
            if function_name.eq_ignore_ascii_case("load_extension") =>
        {
            "extensions cannot be loaded".to_owned()
        }
        AuthAction::Pragma { pragma_name, pragma_value } => {
            let is_in = |list: &[&str]| list.iter().any(|it| pragma_name.eq_ignore_ascii_case(it));
            if is_in(&HARMLESS) || (pragma_value.is_none() && is_in(&READ_ONLY)) {
                findings.lock().changes_connection |= pragma_value.is_some();
                return Authorization::Allow;
            }
            match pragma_value {
                Some(_) => format!("PRAGMA {pragma_name} cannot be changed here"),
                None => format!("PRAGMA {pragma_name} is not available"),
            }
        }
        AuthAction::CreateTempTable { .. }
        | AuthAction::CreateTempIndex { .. }
        | AuthAction::CreateTempTrigger { .. }
        | AuthAction::CreateTempView { .. } => {
            findings.lock().changes_connection = true;
            return Authorization::Allow;
        }
        AuthAction::Insert { table_name } => {
            findings.lock().inserts |= !table_name.starts_with("sqlite_");
            return Authorization::Allow;
        }
        _ => return Authorization::Allow,
    };
    findings.lock().refusal = Some(refusal);
    Authorization::Deny
}
