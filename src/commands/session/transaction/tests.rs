//! Transaction tests: a model comparison, limits and conditions for atomic execution.

use proptest::prelude::*;

use super::*;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::commands::COMMANDS;
use crate::commands::request::{ClusterOp, Gather, Request};
use crate::commands::session::Hello;
use crate::protocol::resp::value::Value;

fn seen(time: u64) -> WatchedVersion {
    WatchedVersion { time, origin: 1, live: true }
}

fn queued(parsed: Parsed) -> Queued {
    Queued { command: &COMMANDS[0], parsed: Ok(parsed) }
}

fn get(key: &'static str) -> Parsed {
    Parsed::Request(Request::One(Op::new(key.into(), OpKind::Get)))
}

fn taken(parsed: Vec<Parsed>) -> ReadyTransaction {
    ReadyTransaction { queue: parsed.into_iter().map(queued).collect(), bytes: 0, watched: BTreeMap::new() }
}

/// A client action.
#[derive(Clone, Copy, Debug)]
enum Step {
    Multi,
    /// A valid command of this size.
    Command(usize),
    /// A command rejected when queued.
    Wrong,
    Watch(&'static str, u64),
    Unwatch,
    Discard,
    Exec,
    Reset,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Multi),
        6 => (0usize..100).prop_map(Step::Command),
        1 => Just(Step::Wrong),
        3 => (prop::sample::select(vec!["a", "b", "c"]), 1u64..9).prop_map(|(key, time)| Step::Watch(key, time)),
        1 => Just(Step::Unwatch),
        1 => Just(Step::Discard),
        3 => Just(Step::Exec),
        1 => Just(Step::Reset),
    ]
}

/// A reference model of Redis transactions.
#[derive(Default)]
struct Model {
    queue: Option<Vec<usize>>,
    refused: bool,
    watched: BTreeMap<&'static str, u64>,
}

/// Applies a step to the transaction and the model, and compares them.
fn advance(transaction: &mut Transaction, model: &mut Model, step: Step) {
    match step {
        Step::Multi => {
            assert_eq!(transaction.open().is_err(), model.queue.is_some());
            model.queue.get_or_insert_default();
        }
        Step::Command(bytes) if model.queue.is_some() => {
            transaction.count(bytes).unwrap();
            transaction.queue(queued(get("k"))).unwrap();
            model.queue.as_mut().unwrap().push(bytes);
        }
        Step::Wrong if model.queue.is_some() => {
            transaction.mark_aborted();
            model.refused = true;
        }
        Step::Command(_) | Step::Wrong => {}
        Step::Watch(key, time) => {
            let allowed = transaction.may_watch(&[key.into()]);
            assert_eq!(allowed.is_err(), model.queue.is_some());
            if allowed.is_ok() {
                transaction.watch(key.as_bytes(), seen(time));
                model.watched.entry(key).or_insert(time);
            }
        }
        // Inside `MULTI`, `UNWATCH` is queued.
        Step::Unwatch if model.queue.is_none() => {
            transaction.unwatch();
            model.watched.clear();
        }
        Step::Unwatch => {}
        Step::Discard => {
            assert_eq!(transaction.discard().is_err(), model.queue.is_none());
            if model.queue.is_some() {
                *model = Model::default();
            }
        }
        Step::Reset => {
            transaction.reset();
            *model = Model::default();
        }
        Step::Exec => match (transaction.take(), model.queue.take()) {
            (Err(text), None) => assert_eq!(text, EXEC_WITHOUT),
            (Err(text), Some(_)) => {
                assert_eq!((text, model.refused), (ABORTED, true));
                *model = Model::default();
            }
            (Ok(taken), Some(queue)) => {
                assert!(!model.refused);
                assert_eq!((taken.queue.len(), taken.bytes), (queue.len(), queue.iter().sum()));
                let watched: Vec<_> = taken.watched.iter().map(|(key, seen)| (&key[..], seen.time)).collect();
                let expected: Vec<_> = model.watched.iter().map(|(key, time)| (key.as_bytes(), *time)).collect();
                assert_eq!(watched, expected);
                *model = Model::default();
            }
            (Ok(_), None) => panic!("executed without MULTI"),
        },
    }
    assert_eq!(transaction.is_open(), model.queue.is_some());
    if !model.refused {
        assert_eq!(transaction.queued(), model.queue.as_ref().map(Vec::len));
    }
}

proptest! {
    #[test]
    fn any_sequence_of_commands_does_what_redis_does(steps in prop::collection::vec(step(), 0..60)) {
        let mut transaction = Transaction::default();
        let mut model = Model::default();
        for step in steps {
            advance(&mut transaction, &mut model, step);
        }
    }
}

#[test]
fn oversized_transactions_abort_and_free_memory() {
    let mut transaction = Transaction::default();
    transaction.open().unwrap();
    let half = TRANSACTION_BYTES_MAX / size_of::<Op>() / 2 + 1;
    let many = || Parsed::Request(Request::Many(Gather::Sum, vec![Op::new("k".into(), OpKind::Exists); half]));
    assert_eq!(transaction.queue(queued(many())), Ok(()));
    assert_eq!(transaction.queue(queued(many())), Err(TOO_LARGE));
    assert_eq!((transaction.held_bytes(), transaction.queue(queued(get("k")))), (0, Ok(())));
    assert_eq!(transaction.take().err(), Some(ABORTED));
    transaction.open().unwrap();
    assert_eq!(transaction.count(TRANSACTION_BYTES_MAX), Ok(()));
    assert_eq!(transaction.count(1), Err(TOO_LARGE));
    assert_eq!(transaction.take().err(), Some(ABORTED));
    assert_eq!(transaction.take().err(), Some(EXEC_WITHOUT));
}

#[test]
fn atomic_size_limit_exempts_single_commands() {
    let of = |count, bytes| ReadyTransaction { bytes, ..taken(vec![get("k"); count]) };
    assert_eq!(of(2, ATOMIC_BATCH_BYTES_MAX).check_atomic_size(), Ok(()));
    assert_eq!(of(2, ATOMIC_BATCH_BYTES_MAX + 1).check_atomic_size(), Err(ATOMIC_BATCH_TOO_LARGE));
    assert_eq!(of(1, TRANSACTION_BYTES_MAX).check_atomic_size(), Ok(()));
}

#[test]
fn watches_are_bounded() {
    let mut transaction = Transaction::default();
    for n in 0..WATCHED_KEYS_MAX {
        let key = Bytes::from(n.to_string());
        assert_eq!(transaction.may_watch(std::slice::from_ref(&key)), Ok(()));
        transaction.watch(&key, seen(1));
    }
    assert_eq!(transaction.may_watch(&["x".into()]), Err(TOO_MANY_WATCHED));
    assert_eq!(transaction.may_watch(&["1".into()]), Ok(()), "it is watched already");
    transaction.unwatch();
    let long = |n: u8| Bytes::from(vec![n; WATCHED_BYTES_MAX / 2]);
    assert_eq!(transaction.may_watch(&[long(1), long(2)]), Ok(()));
    assert_eq!(transaction.may_watch(&[long(1), long(2), "x".into()]), Err(TOO_MANY_WATCHED));
}

#[test]
fn atomic_execution_requires_one_partition() {
    let session = |command| Parsed::Session(command);
    let hello = |wire| session(SessionCommand::Hello(Hello { wire, ..Hello::default() }));
    let many = |keys: [&'static str; 2]| {
        Parsed::Request(Request::Many(Gather::Sum, keys.map(|key| Op::new(key.into(), OpKind::Delete)).to_vec()))
    };
    let here = Some(Partition::of(b"{a}1"));
    for (parsed, expected) in [
        (vec![get("{a}1"), get("{a}2")], here),
        (vec![get("{a}1"), get("{b}1")], None),
        (vec![many(["{a}1", "{a}2"])], here),
        (vec![get("{a}1"), many(["{a}1", "{b}1"])], None),
        (vec![get("{a}1"), session(SessionCommand::Ping(None)), session(SessionCommand::Time)], here),
        (
            vec![
                get("{a}1"),
                session(SessionCommand::Answer(Value::OK)),
                Parsed::Transaction(TransactionCommand::Unwatch),
            ],
            here,
        ),
        (vec![get("{a}1"), Parsed::Request(Request::Cluster(ClusterOp::DbSize))], None),
        (vec![get("{a}1"), hello(None)], here),
        (vec![hello(Some(Wire::Resp3)), get("{a}1")], None),
        (vec![get("{a}1"), session(SessionCommand::Consistency(Some(Level::All)))], None),
        (vec![session(SessionCommand::Ping(None))], None),
        (vec![], None),
    ] {
        assert_eq!(taken(parsed.clone()).partition(), expected, "{parsed:?}");
    }
}

#[test]
fn watch_checks_are_split_by_partition() {
    let mut taken = taken(vec![get("{a}1")]);
    taken.watched = [("{a}x", 1), ("{b}x", 2)].map(|(key, time)| (Bytes::from(key), seen(time))).into();
    let keys = |ops: &[Op]| ops.iter().map(|op| op.key.clone()).collect::<Vec<_>>();
    let (inside, before) = taken.conditions(taken.partition());
    assert_eq!((keys(&inside), keys(&before)), (vec!["{a}x".into()], vec!["{b}x".into()]));
    assert_eq!(inside[0].act, OpKind::Unchanged { since: seen(1) });
    let (inside, before) = taken.conditions(None);
    assert_eq!((inside.len(), before.len()), (0, 2));
}
