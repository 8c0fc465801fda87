//! Why a call cannot share its commit with the next one, and the warning that says so once.
use std::collections::HashSet;
use std::mem::{Discriminant, discriminant};

use super::host::Host;

/// How many calls may need a commit for their own statements before that is reported. A few migrations are no news.
const STATEMENTS_TOLERATED: u32 = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The driver has not shown all statements of the call.
    Unseen,
    /// A statement has this word.
    Statement(String),
    /// The call may run the schema's code at this place.
    Code(String),
    TemporaryTable,
    /// This initially immediate constraint cannot be named alone.
    Constraint(String),
    /// There are deferred constraints, and calls could not run again, as this text explains.
    NoRerun(String),
}

impl Reason {
    fn text(&self) -> String {
        match self {
            Self::Unseen => {
                "sharing requires a check of their SQL, and the library cannot see all the statements. To make the \
                 statements visible, run them through the `execute` method of psycopg 3, or through PostgreSQL's own \
                 JDBC driver"
                    .to_owned()
            }
            Self::Statement(word) => format!("a statement with `{word}` may do more than change rows"),
            Self::Code(place) => format!("the calls may run {place}, which may do more than change rows"),
            Self::TemporaryTable => "the connection has a temporary table or sequence; use a permanent one".to_owned(),
            Self::Constraint(name) => format!(
                "either the constraint `{name}` has the same name as a deferred constraint, or this replica may not \
                 use its schema. In the first case, rename the constraint. In the second, grant USAGE on the schema"
            ),
            Self::NoRerun(why) => format!(
                "the schema has deferred constraints, so calls that share a commit may have to be rolled back and run \
                 again. That is not possible here, because {why}"
            ),
        }
    }
}

/// Reports each kind of reason once.
#[derive(Default)]
pub(super) struct OwnCommits {
    reported: HashSet<Discriminant<Reason>>,
    for_statements: u32,
}

impl OwnCommits {
    pub(super) fn note(&mut self, host: &mut dyn Host, reason: &Reason) {
        if matches!(reason, Reason::Statement(_)) && self.for_statements < STATEMENTS_TOLERATED {
            self.for_statements += 1;
            return;
        }
        let is_new = self.reported.insert(discriminant(reason));
        if is_new {
            let text = reason.text();
            host.warn(&format!(
                "some calls run more slowly because they cannot share a commit with other calls. The cause: {text}"
            ));
        }
    }
}
