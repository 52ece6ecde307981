//! One row of a table or one object of JSON, with its values by column.

use std::collections::{BTreeMap, BTreeSet};

/// A column or a key that an import reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Column {
    User,
    Password,
    Hash,
    Salt,
    Superuser,
    Enabled,
    Disabled,
    Status,
    Client,
    Permission,
    Action,
    Topic,
    Qos,
    Retain,
    /// A condition of another broker's rules. Ignoring it would apply a rule to more clients than intended.
    Condition,
}

/// The names of each column, in lower case and without blanks, hyphens and underscores.
const NAMES: &[(Column, &[&str])] = &[
    (Column::User, &["username", "userid", "user"]),
    (Column::Password, &["password", "passwd"]),
    (Column::Hash, &["passwordhash", "hash"]),
    (Column::Salt, &["salt"]),
    (Column::Superuser, &["issuperuser", "superuser"]),
    (Column::Enabled, &["enabled", "isenabled", "active", "isactive"]),
    (Column::Disabled, &["disabled", "isdisabled"]),
    (Column::Status, &["status", "state"]),
    (Column::Client, &["clientid"]),
    (Column::Permission, &["permission"]),
    (Column::Action, &["action"]),
    (Column::Topic, &["topic"]),
    (Column::Qos, &["qos"]),
    (Column::Retain, &["retain"]),
    (
        Column::Condition,
        &[
            "ip",
            "peerhost",
            "host",
            "ipaddr",
            "ipaddress",
            "address",
            "clientidre",
            "usernamere",
            "zone",
            "zonere",
            "listener",
            "listenerre",
            "access",
            "priority",
            "topiceq",
            "topics",
        ],
    ),
];

impl Column {
    pub(super) fn named(name: &str) -> Option<Self> {
        let name = name.to_lowercase().replace(|c: char| c.is_whitespace() || c == '_' || c == '-', "");
        NAMES.iter().find(|(_, names)| names.contains(&name.as_str())).map(|(column, _)| *column)
    }

    /// Whether the column says something about a rule other than its owner.
    pub(super) fn is_of_rule(self) -> bool {
        matches!(self, Self::Permission | Self::Action | Self::Topic | Self::Qos | Self::Retain)
    }
}

/// The text of a cell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) text: String,
    /// Whether the file's syntax shows that blanks at its ends belong to it.
    pub(super) is_quoted: bool,
}

/// A user, a rule, or both.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// The cells of the columns that the file has, empty ones included.
    pub(super) cells: BTreeMap<Column, Cell>,
    /// The name of the first [`Column::Condition`] with a value.
    pub(super) condition: Option<String>,
    /// The objects under `rules` in JSON.
    pub(super) rules: Option<Vec<Self>>,
    /// Whether it is a line of a password file, which no spreadsheet has touched.
    pub(super) is_line: bool,
}

impl Record {
    /// Adds a cell under its column's name, or that name to `ignored`.
    pub(super) fn add(
        &mut self,
        name: &str,
        column: Option<Column>,
        cell: Cell,
        ignored: &mut BTreeSet<String>,
    ) -> Result<(), String> {
        const IGNORED_MAX: usize = 20;
        match column {
            None | Some(Column::Condition) if cell.text.trim().is_empty() => {}
            None | Some(Column::Condition) => {
                if column.is_some() && self.condition.is_none() {
                    self.condition = Some(name.to_owned());
                }
                if ignored.len() < IGNORED_MAX && !ignored.contains(name) {
                    ignored.insert(name.to_owned());
                }
            }
            Some(column) => {
                if self.cells.insert(column, cell).is_some() {
                    return Err(format!("{name:?} means the same as another column: remove one of them"));
                }
            }
        }
        Ok(())
    }

    /// The text of a cell without blanks around it; `None` if that is empty or the column is missing.
    pub(super) fn word(&self, column: Column) -> Option<&str> {
        self.cells.get(&column).map(|cell| cell.text.trim()).filter(|text| !text.is_empty())
    }

    /// Like [`Record::word`], but a quoted cell keeps its blanks.
    pub(super) fn text(&self, column: Column) -> Option<&str> {
        let cell = self.cells.get(&column)?;
        Some(if cell.is_quoted { &cell.text } else { cell.text.trim() }).filter(|text| !text.is_empty())
    }

    /// Reads a cell as true or false; `None` if it is empty.
    pub(super) fn flag(&self, column: Column, name: &str) -> Result<Option<bool>, String> {
        self.word(column)
            .map(|word| match word.to_lowercase().as_str() {
                "true" | "t" | "yes" | "y" | "1" => Ok(true),
                "false" | "f" | "no" | "n" | "0" => Ok(false),
                // The word is not shown: in a row with shifted cells it may be a password.
                _ => Err(format!("{name} is neither true nor false")),
            })
            .transpose()
    }
}
