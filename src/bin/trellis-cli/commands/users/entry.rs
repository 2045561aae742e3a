//! The `user` command: prints an entry for `--users-file`.

use trellis::access::users::hash;
use trellis::base::user::{Right, User};
use trellis::options::secrets;

use crate::failure::Failure;
use crate::input::password;
use crate::output::terminal::{self, line};

pub(crate) fn print(name: &str, right: &str, keys: Vec<String>) -> Result<(), Failure> {
    let wanted = right.parse::<Right>().map_err(|()| Failure::Usage("user: --right is read, write or admin".into()))?;
    let prefixes = keys.iter().map(|key| key.clone().into_bytes()).collect();
    User::new(name, wanted, prefixes).map_err(|error| Failure::Usage(format!("user: {error}")))?;
    if let Some(warning) = secrets::pattern_warning(name, &keys) {
        terminal::report(warning);
    }

    let password = password()?;
    let mut entry = toml::Table::new();
    entry.insert("password".into(), hash(password.as_bytes(), rand::random()).into());
    entry.insert("right".into(), right.into());
    if !keys.is_empty() {
        entry.insert("keys".into(), keys.into());
    }
    let file = toml::Table::from_iter([(name.to_owned(), toml::Value::Table(entry))]);
    line(toml::to_string(&file).expect("a table of strings serializes").trim_end())
}
