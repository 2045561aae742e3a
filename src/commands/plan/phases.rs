//! Orders the requests of a pipeline that go to different stores.
//!
//! They normally run at once. A request that *announces* something, such as a push or a delete, must follow the earlier
//! writes by other commands. A pipeline therefore runs in *phases*: first the writes of values, then the announcements.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};

use bytes::Bytes;

use super::units;
use crate::base::op::{Op, OpKind};
use crate::commands::eval::is_script;
use crate::commands::generic;
use crate::commands::properties::{Flag, Special};
use crate::commands::request::{MultiKeyCommand, Request};
use crate::commands::table::lookup;
use crate::protocol::keyspace::{Keyspaces, Scope};

/// Identifies a command well enough to tell whether a pipeline repeats it.
#[derive(Clone, Copy, PartialEq)]
enum Name<'a> {
    Generic(&'a [u8]),
    Kind(Discriminant<OpKind>),
    MultiKey(Discriminant<MultiKeyCommand>),
}

/// The command of a request that writes.
#[inline]
fn write_name(request: &Request) -> Option<Name<'_>> {
    let name_of = |op| generic::name(op).map_or(Name::Kind(discriminant(&op.act)), Name::Generic);
    match request {
        Request::Several(command) => units::writes(request).then(|| Name::MultiKey(discriminant(command))),
        _ => request.plain_ops().first().filter(|op| op.act.writes()).map(name_of),
    }
}

/// Returns true for deletes, renames, scripts, and writes to lists, sets, sorted sets and streams.
fn announces(request: &Request) -> bool {
    let is_announcing = |op: &Op| match op.act {
        OpKind::Delete | OpKind::GetDel | OpKind::DeleteIf { .. } => true,
        OpKind::Command { writes } => generic::name(op).and_then(lookup).is_some_and(|command| {
            command.special == Special::Eval
                || writes && (command.has(Flag::Announces) || !command.has(Flag::StoresData))
        }),
        _ => false,
    };
    match request {
        Request::Several(command) => matches!(**command, MultiKeyCommand::Rename { .. }),
        _ => request.plain_ops().first().is_some_and(is_announcing),
    }
}

/// Returns false if no request has to follow a write to another key.
#[inline]
pub(crate) fn may_need_phases(requests: &[Request]) -> bool {
    let mut writes = requests.iter().filter_map(|request| Some((write_name(request)?, request)));
    let Some((first, _)) = writes.next() else { return false };
    writes.skip_while(|(name, _)| *name == first).any(|(_, request)| announces(request))
}

/// The writes of the last phase so far. Each field has what they all share.
struct LastPhase<'a> {
    number: usize,
    name: Option<Name<'a>>,
    scope: Option<Scope>,
}

/// Assigns each request to the earliest phase that keeps the order. A store executes its requests in order anyway.
pub(super) fn assign(keyspaces: &Keyspaces, requests: &[Request], is_strict: bool) -> Vec<usize> {
    let mut last = None::<LastPhase<'_>>;
    let mut earliest = 0;
    // The latest phase of each key, unless that is the first.
    let mut phase_of_key: BTreeMap<Bytes, usize> = BTreeMap::new();
    let main_shard = keyspaces.main_shard().map(Scope::Group);
    let mut main_phase = 0;

    let assign = |request| {
        let name = if is_strict { None } else { write_name(request) };
        let scope = keyspaces.request_scope(request);

        let mut phase = earliest;
        request.for_each_key(|key| phase = phase.max(phase_of_key.get(key).copied().unwrap_or(0)));
        if let Some(last) = &last
            && (is_strict || announces(request))
        {
            let may_share = name.is_some() && name == last.name || scope.is_some() && scope == last.scope;
            phase = phase.max(last.number + usize::from(!may_share));
        }
        if scope.is_some() && scope == main_shard {
            // The main shard executes all its requests in order, like one server.
            main_phase = main_phase.max(phase);
            phase = main_phase;
        }

        match &mut last {
            _ if name.is_none() && !is_strict => {}
            Some(last) if last.number > phase => {}
            Some(last) if last.number == phase => {
                last.name = if name == last.name { name } else { None };
                last.scope = if scope == last.scope { scope } else { None };
            }
            _ => last = Some(LastPhase { number: phase, name, scope }),
        }
        if phase > 0 {
            request.for_each_key(|key| _ = phase_of_key.insert(key.clone(), phase));
        }

        // Later requests may use keys that this one has not declared.
        if matches!(request, Request::One(op) if is_script(op) || !generic::pattern_prefixes(op).is_empty()) {
            earliest = phase;
        }
        phase
    };

    requests.iter().map(assign).collect()
}
