//! Geo commands, which keep positions in a sorted set. `search` has the commands that query an area.

mod search;

use self::search::Syntax;
use super::numbers::NOT_A_FLOAT;
use super::properties::{Class, Span};
use super::store::{Access, Transaction};
use super::{Command, ErrorText, SYNTAX, is, sorted_set};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionRef;
use crate::types::collection::CollectionType::SortedSet;
use crate::types::double;
use crate::types::geo::Point;
use crate::types::sorted_set::score;

const SEARCH_COST: &str = "O(log N + M log M) for M members near the area";

const SLOW_READ: Class = Class("readonly", "@read @geo @slow");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("geoadd", -5, geoadd)
        .about("geo", "3.2.0", "O(log N) per member", "Add members with positions to a sorted set")
        .on_key(Class("write denyoom", "@write @geo @slow"), "RW update"),
    Command::generic("geodist", -4, geodist)
        .about("geo", "3.2.0", "O(log N)", "Get the distance between two members")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("geohash", -2, geohash)
        .about("geo", "3.2.0", "O(log N) per member", "Get the positions of members as geohashes")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("geopos", -2, geopos)
        .about("geo", "3.2.0", "O(log N) per member", "Get the longitudes and latitudes of members")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("geosearch", -7, |tx, args, out| search::run(tx, args, out, Syntax::Search))
        .about("geo", "6.2.0", SEARCH_COST, "Get the members in a circle or box")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("geosearchstore", -8, |tx, args, out| search::run(tx, args, out, Syntax::SearchStore))
        .about("geo", "6.2.0", SEARCH_COST, "Store the members in a circle or box")
        .on_keys(Class("write denyoom", "@write @geo @slow"), 2, "OW update")
        .span(Span::GeoSearch),
    Command::generic("georadius", -6, |tx, args, out| search::run(tx, args, out, Syntax::Radius))
        .about("geo", "3.2.0", SEARCH_COST, "Get or store the members around a position")
        .on_key(Class("write denyoom movablekeys", "@write @geo @slow"), "RO access")
        .find_keys(|args| Ok(search::radius_keys(args, 6)))
        .span(Span::GeoRadius)
        .access("RO access", "OW update"),
    Command::generic("georadius_ro", -6, |tx, args, out| search::run(tx, args, out, Syntax::Radius))
        .about("geo", "3.2.10", SEARCH_COST, "Get the members around a position")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("georadiusbymember", -5, |tx, args, out| search::run(tx, args, out, Syntax::RadiusByMember))
        .about("geo", "3.2.0", SEARCH_COST, "Get or store the members around a member")
        .on_key(Class("write denyoom movablekeys", "@write @geo @slow"), "RO access")
        .find_keys(|args| Ok(search::radius_keys(args, 5)))
        .span(Span::GeoRadius)
        .access("RO access", "OW update"),
    Command::generic("georadiusbymember_ro", -5, |tx, args, out| search::run(tx, args, out, Syntax::RadiusByMember))
        .about("geo", "3.2.10", SEARCH_COST, "Get the members around a member")
        .on_key(SLOW_READ, "RO access"),
];

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, ErrorText> {
    let (longitude, latitude) = double::parse(longitude).zip(double::parse(latitude)).ok_or(NOT_A_FLOAT)?;
    let point = Point { longitude, latitude };
    if point.is_valid() {
        Ok(point)
    } else {
        Err(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into())
    }
}

/// Returns the unit's length in meters.
fn parse_unit(arg: &[u8]) -> Result<f64, ErrorText> {
    let unit = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)].into_iter().find(|unit| is(arg, unit.0));
    Ok(unit.ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")?.1)
}

fn position(set: CollectionRef<'_>, member: &[u8]) -> Option<Point> {
    score(set, member).map(Point::of_score)
}

/// Writes four decimal places. The distance is scaled before it is rounded, as in Redis.
fn write_distance(out: &mut ReplyWriter<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    out.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

fn write_point(out: &mut ReplyWriter<'_>, point: Point) {
    out.array(2);
    for degrees in [point.longitude, point.latitude] {
        out.double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.').as_bytes());
    }
}

/// `GEOADD key [NX|XX] [CH] longitude latitude member...`, which is a `ZADD` of the positions' scores.
fn geoadd(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let is_option = |arg: &[u8]| is(arg, "nx") || is(arg, "xx") || is(arg, "ch");
    let (head, rest) = args.split_at(2 + args[2..].iter().take_while(|arg| is_option(arg)).count());
    let has = |option| head[2..].iter().any(|arg| is(arg, option));
    let ((places, []), false) = (rest.as_chunks::<3>(), has("nx") && has("xx")) else { return Err(SYNTAX.into()) };
    let mut scores = Vec::with_capacity(places.len());
    for [longitude, latitude, _] in places {
        scores.push(double::format(parse_point(longitude, latitude)?.score()));
    }
    let mut zadd = head.to_vec();
    zadd.extend(scores.iter().zip(places).flat_map(|(score, [_, _, member])| [&score[..], *member]));
    sorted_set::add(tx, &zadd, out, false)
}

/// `GEODIST key member member [M|KM|FT|MI]`
fn geodist(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let unit_meters = match args[4..] {
        [] => 1.0,
        [unit] => parse_unit(unit)?,
        _ => return Err(SYNTAX.into()),
    };
    let set = tx.read(SortedSet, Access::Read)?;
    match position(set, args[2]).zip(position(set, args[3])) {
        Some((from, to)) => write_distance(out, from.meters_to(to) / unit_meters),
        None => out.null(),
    }
    Ok(())
}

fn geohash(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let set = tx.read(SortedSet, Access::Read)?;
    out.array(args.len() - 2);
    for member in &args[2..] {
        match position(set, member) {
            Some(point) => out.bulk(&point.geohash()),
            None => out.null(),
        }
    }
    Ok(())
}

fn geopos(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let set = tx.read(SortedSet, Access::Read)?;
    out.array(args.len() - 2);
    for member in &args[2..] {
        match position(set, member) {
            Some(point) => write_point(out, point),
            None => out.null_array(),
        }
    }
    Ok(())
}
