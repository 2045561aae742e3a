//! The prompt's Redis connection, and what it must restore when it connects again.

use std::io::{self, IsTerminal};

use bytes::Bytes;

use trellis::base::user::DEFAULT_USER;
use trellis::client::{Client, Value};
use trellis::config::redact;

use crate::commands::redis::command::STREAMING;
use crate::connection::cluster::Cluster;
use crate::connection::options::GlobalOptions;
use crate::connection::resp::{Args, Connection, Endpoint, args};
use crate::failure::Failure;
use crate::output::replies::{json, show};
use crate::output::terminal::{line, report};

const LOST: &str = "EXECABORT the transaction was lost with its connection; EXEC or DISCARD ends it";

pub(super) struct Session<'a> {
    global: GlobalOptions<'a>,
    /// Has the current login.
    endpoint: Endpoint,
    database: u8,
    /// Taken during a command, so that one that fails or is interrupted closes it.
    connection: Option<Connection>,
    /// After `MULTI`, the database that will be selected once `EXEC` has succeeded.
    transaction: Option<u8>,
    is_watching: bool,
    /// For the built-in commands and completion. `None` until the node accepts the login.
    cluster: Option<Cluster>,
}

fn text(word: &Bytes) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// The user and password in `AUTH` or `HELLO`.
fn login_of(name: &str, args: &[Bytes]) -> Option<(String, String)> {
    match (name, &args[1..]) {
        ("auth", [password]) => Some((DEFAULT_USER.into(), text(password))),
        ("auth", [user, password]) => Some((text(user), text(password))),
        ("hello", words) => {
            words.windows(3).find(|words| words[0].eq_ignore_ascii_case(b"auth")).map(|it| (text(&it[1]), text(&it[2])))
        }
        _ => None,
    }
}

impl<'a> Session<'a> {
    pub(super) async fn open(global: GlobalOptions<'a>) -> Result<Self, Failure> {
        let (endpoint, database) = global.connect.resolve()?;
        let mut session =
            Self { global, endpoint, database, connection: None, transaction: None, is_watching: false, cluster: None };

        if global.cluster_name.is_some() {
            // Only the native protocol checks the name.
            session.cluster().await?;
        }

        session.connection = Some(session.connect().await?);
        session.prepare_completion().await;
        Ok(session)
    }

    async fn prepare_completion(&mut self) {
        if io::stdin().is_terminal() {
            let _ = self.cluster().await;
        }
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let mut connection = self.endpoint.connect().await?;
        // This fails until the user has logged in.
        connection.pipeline(vec![args!["HELLO", "3"]]).await?;
        if self.database != 0 {
            connection.call(args!["SELECT", self.database.to_string()]).await?;
        }
        if let Some(level) = self.global.consistency {
            connection.call(args!["TRELLIS", "CONSISTENCY", level.to_string()]).await?;
        }
        Ok(connection)
    }

    pub(super) async fn cluster(&mut self) -> Result<Cluster, Failure> {
        let cluster = match self.cluster.take() {
            Some(cluster) => cluster,
            None => Cluster::connect_to(self.global, self.endpoint.clone(), 0).await?,
        };
        Ok(Cluster { database: self.database, ..self.cluster.insert(cluster).clone() })
    }

    /// The client scans only database 0.
    pub(super) fn client_for_keys(&self) -> Option<Client> {
        self.cluster.as_ref().filter(|_| self.database == 0).map(|cluster| cluster.client.clone())
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub(super) fn prompt(&self) -> String {
        let database = if self.database == 0 { String::new() } else { format!("[{}]", self.database) };
        format!("{}{database}{}> ", self.endpoint.server, if self.is_in_transaction() { "(TX)" } else { "" })
    }

    /// Runs a Redis command, whose lower-case `name` is given, and prints its replies.
    pub(super) async fn run(&mut self, name: &str, args: Args) -> Result<(), Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None if self.is_in_transaction() => {
                if ["exec", "discard", "reset"].contains(&name) {
                    self.transaction = None;
                }
                return self.print(&Value::error(LOST));
            }
            None => {
                if std::mem::take(&mut self.is_watching) {
                    report("the watched keys were lost with the connection");
                }
                self.connect().await?
            }
        };

        connection.send([args.clone()]).await?;
        // An unsubscription is confirmed for each channel, and has no other reply.
        let mut confirmations = if name.ends_with("unsubscribe") { args.len().max(2) - 1 } else { usize::MAX };
        let reply = loop {
            let reply = connection.next().await?;
            self.print(&reply)?;
            confirmations -= 1;
            let continues = match reply {
                Value::Error(_) => false,
                Value::Push(_) => confirmations > 0,
                _ => STREAMING.contains(&name) && !self.is_in_transaction(),
            };
            if !continues {
                break reply;
            }
        };

        let is_done = !matches!(reply, Value::Error(_));
        if let Some(login) = login_of(name, &args).filter(|_| is_done && !self.is_in_transaction()) {
            self.endpoint.login = Some(login);
            self.cluster = None;
            if name == "auth" {
                connection.pipeline(vec![args!["HELLO", "3"]]).await?;
            }
            self.prepare_completion().await;
        }

        self.connection = Some(connection);
        self.follow(name, &args, &reply);
        Ok(())
    }

    /// Records how a command has changed the state of the connection.
    fn follow(&mut self, name: &str, args: &[Bytes], reply: &Value) {
        match (name, reply) {
            ("exec", Value::Array(_)) => self.database = self.transaction.take().unwrap_or(self.database),
            ("exec", _) if args.len() == 1 => self.transaction = None,
            (_, Value::Error(_)) => return,
            ("discard", _) => self.transaction = None,
            ("multi", _) => self.transaction = Some(self.database),
            ("select", _) if let Some(Ok(database)) = args.get(1).map(|number| text(number).parse()) => {
                *self.transaction.as_mut().unwrap_or(&mut self.database) = database;
            }
            ("reset", _) => {
                self.database = 0;
                self.transaction = None;
                self.endpoint.login = None;
                self.cluster = None;
            }
            _ => {}
        }

        self.is_watching =
            name == "watch" || self.is_watching && !["exec", "discard", "unwatch", "reset"].contains(&name);
    }

    fn print(&self, reply: &Value) -> Result<(), Failure> {
        let redacted;
        let reply = match reply {
            Value::Error(error) => {
                redacted = Value::error(redact::message(&text(error)).to_string());
                &redacted
            }
            reply => reply,
        };
        line(&if self.global.json { json(reply).to_string() } else { show(reply) })
    }
}
