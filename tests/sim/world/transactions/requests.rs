//! The keys of the scenario, the requests that use them, and their commands.

use super::super::rng::SimRng;

/// An account holds `balance * BALANCE_UNIT + version`. Every write adds 1 to the version, so `INCR` keeps the balance.
pub(super) const BALANCE_UNIT: i64 = 100_000;
/// The length of a log entry: an ID and a comma.
pub(super) const ENTRY_BYTES: usize = 7;
/// The number of tokens in all lists, and in all sets.
const TOKENS: i64 = 6;
/// Runs each argument as a command. `@field` stands for the key name in that field of the hash `KEYS[1]`.
const SCRIPT: &str = "local replies = {}
    for i, command in ipairs(ARGV) do
        local args = {}
        for word in string.gmatch(command, '%S+') do
            args[#args + 1] = string.sub(word, 1, 1) == '@' and redis.call('HGET', KEYS[1], word) or word
        end
        replies[i] = redis.call(unpack(args))
    end
    return replies";

pub(super) type Command = Vec<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A number. The balances of all accounts add up to 0.
    Account,
    /// A string of the IDs of the requests that appended to it. Its version is the number of entries.
    Log,
    /// The ID of the last `MSET`, which sets all registers.
    Register,
    /// Strings that pass one token by `RENAME`.
    Holder,
    /// Lists that exchange tokens by `LMOVE`.
    List,
    /// Sets that exchange tokens by `SMOVE`.
    Set,
}

impl Kind {
    pub(super) const ALL: [Self; 6] = [Self::Account, Self::Log, Self::Register, Self::Holder, Self::List, Self::Set];
    const STRINGS: [Self; 4] = [Self::Account, Self::Log, Self::Register, Self::Holder];

    pub(super) fn keys(self) -> impl Iterator<Item = Key> {
        let count = if matches!(self, Self::Account | Self::Log) { 5 } else { 3 };
        (0..count).map(move |index| Key { kind: self, index })
    }

    fn shuffled(self, rng: &mut SimRng) -> Vec<Key> {
        rng.permutation(self.keys().count()).into_iter().map(|index| Key { kind: self, index }).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    index: usize,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}{}", self.kind, self.index)
    }
}

impl Key {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Kind::ALL.into_iter().flat_map(Kind::keys)
    }

    /// The name has no hash tag. It includes the seed, so that each run places the keys differently.
    pub(super) fn name(self, seed: u64) -> String {
        format!("{self:?}-{seed}")
    }

    pub(super) fn initial_tokens(self) -> Vec<i64> {
        match self.kind {
            Kind::List | Kind::Set => (self.index as i64..TOKENS).step_by(self.kind.keys().count()).collect(),
            Kind::Holder if self.index == 0 => vec![0],
            Kind::Holder | Kind::Account | Kind::Log | Kind::Register => Vec::new(),
        }
    }
}

/// The hash from which scripts read the names of keys.
pub(super) fn directory(seed: u64) -> String {
    format!("Directory-{seed}")
}

/// The commands that store the tokens and the directory.
pub(super) fn setup(seed: u64) -> Vec<Command> {
    let fields: Vec<String> = Key::all().map(|key| format!("@{key:?} {}", key.name(seed))).collect();
    let mut commands = vec![words(&format!("HSET {} {}", directory(seed), fields.join(" ")))];
    for (kind, command) in [(Kind::Holder, "SET"), (Kind::List, "RPUSH"), (Kind::Set, "SADD")] {
        for key in kind.keys() {
            let store = |token| words(&format!("{command} {} {token}", key.name(seed)));
            commands.extend(key.initial_tokens().into_iter().map(store));
        }
    }
    commands
}

pub(super) fn words(command: &str) -> Command {
    command.split(' ').map(str::to_owned).collect()
}

/// One command of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Read(Key),
    /// Adds to the value of an account.
    Add(Key, i64),
    /// Replaces the value of an account.
    Set(Key, i64),
    /// Appends the request's ID to a log.
    Append(Key),
    /// Sets all registers to the request's ID.
    SetRegisters,
    /// Moves a token from the first key to the second. Only `SMOVE` names the token.
    Move(Key, Key, i64),
    /// A write that changes nothing: `PERSIST`.
    Persist(Key),
}

impl Step {
    pub(super) fn keys(self) -> Vec<Key> {
        match self {
            Self::Read(key) | Self::Add(key, _) | Self::Set(key, _) | Self::Append(key) | Self::Persist(key) => {
                vec![key]
            }
            Self::SetRegisters => Kind::Register.keys().collect(),
            Self::Move(from, to, _) => vec![from, to],
        }
    }

    pub(super) fn text(self, id: u64, name: impl Fn(Key) -> String) -> String {
        match self {
            Self::Read(key) if key.kind == Kind::List => format!("LRANGE {} 0 -1", name(key)),
            Self::Read(key) if key.kind == Kind::Set => format!("SMEMBERS {}", name(key)),
            Self::Read(key) => format!("GET {}", name(key)),
            Self::Add(key, 1) => format!("INCR {}", name(key)),
            Self::Add(key, amount) if amount < 0 => format!("DECRBY {} {}", name(key), -amount),
            Self::Add(key, amount) => format!("INCRBY {} {amount}", name(key)),
            Self::Set(key, value) => format!("SET {} {value}", name(key)),
            Self::Append(key) => format!("APPEND {} {id:0digits$},", name(key), digits = ENTRY_BYTES - 1),
            Self::SetRegisters => {
                Kind::Register.keys().fold("MSET".to_owned(), |text, key| format!("{text} {} {id}", name(key)))
            }
            Self::Move(from, to, token) => match from.kind {
                Kind::List => format!("LMOVE {} {} LEFT RIGHT", name(from), name(to)),
                Kind::Set => format!("SMOVE {} {} {token}", name(from), name(to)),
                _ => format!("RENAME {} {}", name(from), name(to)),
            },
            Self::Persist(key) => format!("PERSIST {}", name(key)),
        }
    }
}

/// How the steps of a request are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The only step as a plain command.
    Plain,
    Mget,
    Multi,
    /// The leading reads follow `WATCH`, and the other steps are in `MULTI`.
    Watch,
    /// A script that declares at most this many of its keys.
    Script(usize),
    /// A script that reads the names of its keys from the directory.
    IndirectScript,
}

/// A transaction, a script or a command. It writes each key at most once, and reads no key after writing it.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) form: Form,
    pub(super) steps: Vec<Step>,
}

impl Request {
    /// A random request, but not with `WATCH`.
    pub(super) fn choose(id: u64, rng: &mut SimRng) -> Self {
        let scripts = [Form::Script(usize::MAX), Form::Script(rng.range(0..2) as usize), Form::IndirectScript];
        let atomic = if rng.chance(50) { Form::Multi } else { rng.pick(&scripts) };
        let (account, log) = (Kind::Account.shuffled(rng)[0], Kind::Log.shuffled(rng)[0]);
        let (form, steps) = match rng.range(0..20) {
            0..5 => {
                // The read of a key that is not written makes write skew possible.
                let accounts = Kind::Account.shuffled(rng);
                let read = Vec::from_iter(rng.chance(50).then_some(Step::Read(accounts[2])));
                (atomic, [read, transfer(&accounts, rng), appends(rng)].concat())
            }
            5..7 => (Form::Plain, vec![token_move(&[Kind::Holder, Kind::List, Kind::Set], rng)]),
            7 => (atomic, [vec![token_move(&[Kind::List, Kind::Set], rng)], appends(rng)].concat()),
            8..10 => (Form::Plain, vec![Step::SetRegisters]),
            10..13 => (Form::Mget, reads(&Kind::STRINGS, rng)),
            13..16 => (atomic, reads(&Kind::ALL, rng)),
            16..19 => (Form::Plain, vec![rng.pick(&[Step::Add(account, 1), Step::Append(log)])]),
            _ => (Form::Plain, vec![Step::Read(rng.pick(&[account, log]))]),
        };
        Self { id, form, steps }
    }

    /// A transfer that watches both its accounts, and sometimes a third.
    pub(super) fn watched_transfer(id: u64, rng: &mut SimRng) -> Self {
        let accounts = Kind::Account.shuffled(rng);
        let reads = accounts.iter().take(rng.pick(&[2, 2, 3])).copied().map(Step::Read).collect();
        Self { id, form: Form::Watch, steps: [reads, transfer(&accounts, rng), appends(rng)].concat() }
    }

    pub(super) fn read_all(id: u64) -> Self {
        Self { id, form: Form::Multi, steps: Key::all().map(Step::Read).collect() }
    }

    pub(super) fn write_all(id: u64) -> Self {
        let write = |key: Key| match key.kind {
            Kind::Account => Step::Add(key, 1),
            Kind::Log => Step::Append(key),
            Kind::Register | Kind::Holder | Kind::List | Kind::Set => Step::Persist(key),
        };
        Self { id, form: Form::Multi, steps: Key::all().map(write).collect() }
    }

    pub(super) fn writes(&self) -> bool {
        self.steps.iter().any(|step| !matches!(step, Step::Read(_)))
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.steps.iter().flat_map(|step| step.keys()).collect()
    }

    /// The number of leading steps that run between `WATCH` and `MULTI`.
    pub(super) fn watched(&self) -> usize {
        self.steps.iter().take_while(|step| self.form == Form::Watch && matches!(step, Step::Read(_))).count()
    }

    /// The commands for the steps that are not [watched](Self::watched). The last one returns the result.
    pub(super) fn commands(&self, seed: u64) -> Vec<Command> {
        let steps = self.steps[self.watched()..].iter();
        let texts = steps.clone().map(|step| step.text(self.id, |key| key.name(seed)));
        let names = self.keys().into_iter().map(|key| key.name(seed));
        let script = |keys: Vec<String>, args: Vec<String>| {
            let command = if self.writes() || self.id.is_multiple_of(2) { "EVAL" } else { "EVAL_RO" };
            vec![[vec![command.to_owned(), SCRIPT.to_owned(), keys.len().to_string()], keys, args].concat()]
        };
        match self.form {
            Form::Plain => texts.map(|text| words(&text)).collect(),
            Form::Mget => vec![words("MGET").into_iter().chain(names).collect()],
            Form::Multi | Form::Watch => {
                [words("MULTI")].into_iter().chain(texts.map(|text| words(&text))).chain([words("EXEC")]).collect()
            }
            Form::Script(declared) => script(names.take(declared).collect(), texts.collect()),
            Form::IndirectScript => {
                script(vec![directory(seed)], steps.map(|step| step.text(self.id, |key| format!("@{key:?}"))).collect())
            }
        }
    }
}

fn transfer(accounts: &[Key], rng: &mut SimRng) -> Vec<Step> {
    let amount = rng.range(1..1_000) as i64 * BALANCE_UNIT;
    vec![Step::Add(accounts[0], 1 - amount), Step::Add(accounts[1], 1 + amount)]
}

fn token_move(kinds: &[Kind], rng: &mut SimRng) -> Step {
    let keys = rng.pick(kinds).shuffled(rng);
    Step::Move(keys[0], keys[1], rng.range(0..TOKENS as u64) as i64)
}

/// Some requests use no log, because the lock of a log can hide that the lock of another key is missing.
fn appends(rng: &mut SimRng) -> Vec<Step> {
    Kind::Log.shuffled(rng).into_iter().take(rng.pick(&[0, 2, 2])).map(Step::Append).collect()
}

/// Reads all keys of one or two kinds.
fn reads(kinds: &[Kind], rng: &mut SimRng) -> Vec<Step> {
    let chosen = rng.permutation(kinds.len()).into_iter().take(rng.pick(&[1, 2]));
    chosen.flat_map(|n| kinds[n].shuffled(rng)).map(Step::Read).collect()
}
