//! `GEOSEARCH`, `GEORADIUS` and their variants.

use super::{parse_point, parse_unit, position, write_distance, write_point};
use crate::base::notify::Classes;
use crate::commands::sequence::{End, store_result};
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::SortedSet;
use crate::types::collection::{Collection, CollectionRef};
use crate::types::double;
use crate::types::geo::Point;
use crate::types::geo::search::{Area, Match, Shape};
use crate::types::sorted_set::{Entry, Ranking};

/// The arguments before the options.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// `key longitude latitude radius unit`
    Radius,
    /// `key member radius unit`
    RadiusByMember,
    /// `key`
    Search,
    /// `destination key`
    SearchStore,
}

/// The keys of a `GEORADIUS` whose options start at `at`. The last destination counts, so it comes first.
pub(super) fn radius_keys(args: &[&[u8]], mut at: usize) -> Vec<usize> {
    let mut keys = vec![1];
    while at + 1 < args.len() {
        if is(args[at], "store") || is(args[at], "storedist") {
            at += 1;
            keys.push(at);
        }
        at += 1;
    }
    keys.reverse();
    keys
}

#[derive(Default)]
struct Query {
    /// Known unless the key is absent.
    center: Option<Point>,
    /// The shape and its unit in meters.
    shape: Option<(Shape, f64)>,
    from_member: bool,
    from_point: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    /// The front is the nearest member.
    order: Option<End>,
    count: Option<usize>,
    any: bool,
    stores: bool,
    stores_distance: bool,
}

fn parse_circle(radius: &[u8], unit: &[u8]) -> Result<(Shape, f64), ErrorText> {
    let radius = double::parse(radius).ok_or("ERR need numeric radius")?;
    if radius < 0.0 {
        return Err("ERR radius cannot be negative".into());
    }
    Ok((Shape::Circle { radius }, parse_unit(unit)?))
}

fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Shape, f64), ErrorText> {
    let width = double::parse(width).ok_or("ERR need numeric width")?;
    let height = double::parse(height).ok_or("ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err("ERR height or width cannot be negative".into());
    }
    Ok((Shape::Box { width, height }, parse_unit(unit)?))
}

/// Returns `None` if the key is absent.
fn find_center(set: CollectionRef<'_>, member: &[u8]) -> Result<Option<Point>, ErrorText> {
    match position(set, member) {
        None if !set.is_empty() => Err("ERR could not decode requested zset member".into()),
        center => Ok(center),
    }
}

impl Query {
    /// Needs the set, because a missing member takes precedence over errors in later arguments.
    fn parse(args: &[&[u8]], syntax: Syntax, set: CollectionRef<'_>) -> Result<Self, ErrorText> {
        let mut query = Self { stores: syntax == Syntax::SearchStore, ..Self::default() };
        let mut rest = match syntax {
            Syntax::Radius => {
                query.center = Some(parse_point(args[2], args[3])?);
                query.shape = Some(parse_circle(args[4], args[5])?);
                &args[6..]
            }
            Syntax::RadiusByMember => {
                query.center = find_center(set, args[2])?;
                query.shape = query.center.map(|_| parse_circle(args[3], args[4])).transpose()?;
                &args[5..]
            }
            Syntax::Search => &args[2..],
            Syntax::SearchStore => &args[3..],
        };

        let is_search = matches!(syntax, Syntax::Search | Syntax::SearchStore);
        let may_store = is(args[0], "georadius") || is(args[0], "georadiusbymember");
        while let Some(name) = rest.split_off_first() {
            let is_box = query.shape.map(|(shape, _)| matches!(shape, Shape::Box { .. }));
            match rest {
                _ if is(name, "withdist") => query.with_distance = true,
                _ if is(name, "withhash") => query.with_hash = true,
                _ if is(name, "withcoord") => query.with_point = true,
                _ if is(name, "any") => query.any = true,
                _ if is(name, "storedist") && syntax == Syntax::SearchStore => query.stores_distance = true,
                [count, after @ ..] if is(name, "count") => {
                    let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                    query.count = Some(count.ok_or("ERR COUNT must be > 0")?);
                    rest = after;
                }
                [_, after @ ..] if may_store && (is(name, "store") || is(name, "storedist")) => {
                    query.stores = true;
                    query.stores_distance = is(name, "storedist");
                    rest = after;
                }
                [member, after @ ..] if is_search && is(name, "frommember") && !query.from_point => {
                    query.center = find_center(set, member)?;
                    query.from_member = true;
                    rest = after;
                }
                [longitude, latitude, after @ ..] if is_search && is(name, "fromlonlat") && !query.from_member => {
                    query.center = Some(parse_point(longitude, latitude)?);
                    query.from_point = true;
                    rest = after;
                }
                [radius, unit, after @ ..] if is_search && is(name, "byradius") && is_box != Some(true) => {
                    query.shape = Some(parse_circle(radius, unit)?);
                    rest = after;
                }
                [width, height, unit, after @ ..] if is_search && is(name, "bybox") && is_box != Some(false) => {
                    query.shape = Some(parse_box(width, height, unit)?);
                    rest = after;
                }
                _ => query.order = Some(End::parse(name, ["asc", "desc"])?),
            }
        }

        query.check(args[0], is_search).map(|()| query)
    }

    fn check(&self, name: &[u8], is_search: bool) -> Result<(), ErrorText> {
        let name = String::from_utf8_lossy(name);
        if self.stores && self.details() > 0 {
            let subject = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            Err(format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options").into())
        } else if is_search && !self.from_member && !self.from_point {
            Err(format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}").into())
        } else if is_search && self.shape.is_none() {
            Err(format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}").into())
        } else if self.any && self.count.is_none() {
            Err("ERR the ANY argument requires COUNT argument".into())
        } else {
            Ok(())
        }
    }

    /// The number of values that follow each member in the reply.
    fn details(&self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_hash) + usize::from(self.with_point)
    }

    fn matches<'a>(&self, set: CollectionRef<'a>) -> Vec<Match<'a>> {
        let Some((center, (shape, unit_meters))) = self.center.zip(self.shape) else { return Vec::new() };
        let count = self.count.unwrap_or(usize::MAX);
        let found = Area { center, shape, unit_meters }.search(Ranking::of(set));
        let mut found: Vec<_> = found.take(if self.any { count } else { usize::MAX }).collect();
        // `COUNT` without `ANY` selects the nearest members.
        if let Some(order) = self.order.or((self.count.is_some() && !self.any).then_some(End::Front)) {
            found.sort_by(|a, b| order.select([a.meters.total_cmp(&b.meters), b.meters.total_cmp(&a.meters)]));
        }
        found.truncate(count);
        found
    }

    fn distance(&self, found: &Match<'_>) -> f64 {
        found.meters / self.shape.map_or(1.0, |(_, unit_meters)| unit_meters)
    }

    fn write(&self, out: &mut ReplyWriter<'_>, found: &Match<'_>) {
        if self.details() > 0 {
            out.array(1 + self.details());
        }
        out.bulk(found.member);
        if self.with_distance {
            write_distance(out, self.distance(found));
        }
        if self.with_hash {
            out.int(found.score as i64);
        }
        if self.with_point {
            write_point(out, Point::of_score(found.score));
        }
    }

    fn to_set(&self, matches: &[Match<'_>]) -> Collection {
        let mut set = Collection::new(SortedSet);
        for found in matches {
            let score = if self.stores_distance { self.distance(found) } else { found.score };
            Entry::find(set.view(), found.member).put(&mut set.edit(None), score);
        }
        set
    }
}

/// The transaction is on the destination, if there is one.
pub(super) fn run(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    syntax: Syntax,
) -> Result<(), ErrorText> {
    let (source, event) =
        if syntax == Syntax::SearchStore { (args[2], "geosearchstore") } else { (args[1], "georadiusstore") };
    let result = tx.on(source, |tx| {
        let set = tx.read(SortedSet, Access::Read)?;
        let query = Query::parse(args, syntax, set)?;
        let matches = query.matches(set);
        if query.stores {
            out.int(matches.len());
        } else {
            out.array(matches.len());
            for found in &matches {
                query.write(out, found);
            }
        }
        Ok(query.stores.then(|| query.to_set(&matches)))
    })?;
    result.map_or(Ok(()), |result| store_result(tx, &result, Classes::SORTED_SET, event))
}
