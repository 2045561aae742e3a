//! The `BF.*` commands, on scalable Bloom filters.

use super::module::{FAST_READ, WRITE};
use super::store::{Access, Transaction, is_wrong_type};
use super::{Command, ErrorText, is, wrong_arity};
use crate::base::notify::Classes;
use crate::base::number;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::bloom::{self, BAD_DATA, BLOCK_MEMORY, Chain};
use crate::types::collection::{CollectionRef, CollectionType};
use crate::types::double;

const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 1 << 15;
/// A higher error rate is lowered to this.
const ERROR_RATE_MAX: f64 = 0.25;
const CHUNK_BYTES_MAX: u64 = 16 << 20;
/// The most bits that one command may have to look at.
const PROBES_MAX: usize = 1 << 26;
const NOT_FOUND: &str = "ERR not found";

pub(super) const COMMANDS: &[Command] = &[
    WRITE.bloom("bf.reserve", -4, reserve, "Create a filter").flags("write denyoom module", "@write @fast @bloom"),
    WRITE.bloom("bf.add", 3, add, "Add an item").like_fast(),
    WRITE.bloom("bf.madd", -3, add, "Add several items"),
    WRITE.bloom("bf.insert", -4, insert, "Add several items, with options for a new filter"),
    WRITE.bloom("bf.loadchunk", 4, load_chunk, "Restore a chunk from BF.SCANDUMP"),
    FAST_READ.bloom("bf.exists", 3, exists, "Test whether an item may have been added"),
    FAST_READ.bloom("bf.mexists", -3, exists, "Test whether several items may have been added"),
    FAST_READ.bloom("bf.card", 2, count, "Count the items").flags("readonly module fast", "@read @fast @bloom"),
    FAST_READ.bloom("bf.info", -2, info, "Describe a filter").flags("readonly module fast", "@read @fast @bloom"),
    FAST_READ.bloom("bf.debug", 2, debug, "Describe each filter of the chain"),
    FAST_READ.bloom("bf.scandump", 3, scan_dump, "Get a chunk of a filter"),
];

/// How a new filter is created.
#[derive(Clone, Copy)]
struct Options {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    scales: bool,
}

impl Options {
    const DEFAULT: Self = Self { capacity: 100, error_rate: 0.01, expansion: 2, scales: true };

    fn create(self) -> Result<Chain, ErrorText> {
        let scales = self.scales && self.expansion > 0;
        Ok(Chain::new(self.capacity, self.error_rate.min(ERROR_RATE_MAX), self.expansion, scales)?)
    }
}

fn valid_error_rate(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then_some(rate)
}

fn valid_capacity(capacity: i64) -> Option<u64> {
    (1..=CAPACITY_MAX).contains(&capacity).then_some(capacity as u64)
}

fn valid_expansion(expansion: i64) -> Option<u32> {
    (0..=EXPANSION_MAX).contains(&expansion).then_some(expansion as u32)
}

fn read(tx: &mut dyn Transaction, access: Access) -> Result<Option<(Chain, CollectionRef<'_>)>, ErrorText> {
    let collection = tx.read(CollectionType::Bloom, access)?;
    Ok(Chain::of(collection).map(|chain| (chain, collection)))
}

fn check_probes(chain: &Chain, items: usize) -> Result<(), ErrorText> {
    // A filter that lacks the item usually shows that at its second bit.
    let hashes = chain.filters.iter().map(|filter| filter.hashes as usize).max().unwrap_or(0);
    if items * (hashes + 2 * chain.filters.len()) > PROBES_MAX {
        return Err("ERR too many items for a filter with this error rate, nothing was done".into());
    }
    Ok(())
}

/// Stores the header of a new filter.
fn create(tx: &mut dyn Transaction, chain: &Chain, event: &'static str) -> Result<(), ErrorText> {
    tx.update(CollectionType::Bloom, |editor| {
        chain.store(editor);
        editor.notify(Classes::MODULE, event);
        Ok(())
    })
}

/// `BF.RESERVE key error-rate capacity [EXPANSION factor] [NONSCALING]`. As in Redis, other arguments are ignored.
fn reserve(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if args.len() > 7 {
        return Err(wrong_arity("bf.reserve"));
    }
    let error_rate = valid_error_rate(double::parse(args[2]).ok_or("ERR bad error rate")?)
        .ok_or("ERR error rate must be in the range (0.000000, 1.000000)")?;
    let capacity = valid_capacity(number::integer(args[3]).ok_or("ERR bad capacity")?)
        .ok_or("ERR capacity must be in the range [1, 1073741824]")?;
    let scales = !args[4..].iter().any(|arg| is(arg, "nonscaling"));
    let mut options = Options { capacity, error_rate, scales, ..Options::DEFAULT };
    if let Some(at) = args[4..].iter().position(|arg| is(arg, "expansion")) {
        let expansion = number::integer(args.get(5 + at).ok_or("ERR no expansion")?).ok_or("ERR bad expansion")?;
        if expansion != 0 && !scales {
            return Err("Nonscaling filters cannot expand".into());
        }
        options.expansion = valid_expansion(expansion).ok_or("ERR expansion must be in the range [0, 32768]")?;
    }
    if read(tx, Access::Update)?.is_some() {
        return Err("ERR item exists".into());
    }
    out.ok();
    create(tx, &options.create()?, "bf.reserve")
}

/// `BF.ADD key item` and `BF.MADD key item...`
fn add(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    add_items(tx, &args[2..], Some(Options::DEFAULT), !is(args[0], "bf.add"), out)
}

/// `BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION factor] [NOCREATE] [NONSCALING] ITEMS item...`
fn insert(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut options = Options::DEFAULT;
    let mut creates = true;
    let mut rest = args[2..].iter();
    loop {
        let mut next = || rest.next().ok_or_else(|| wrong_arity("bf.insert"));
        match next()? {
            name if is(name, "nocreate") => creates = false,
            name if is(name, "nonscaling") => options.scales = false,
            name if is(name, "capacity") => {
                options.capacity = number::integer(next()?).and_then(valid_capacity).ok_or("Bad capacity")?
            }
            name if is(name, "error") => {
                options.error_rate = double::parse(next()?).and_then(valid_error_rate).ok_or("Bad error rate")?
            }
            name if is(name, "expansion") => {
                options.expansion = number::integer(next()?).and_then(valid_expansion).ok_or("Bad expansion")?
            }
            name if !is(name, "items") => return Err("Unknown argument received".into()),
            _ if rest.len() == 0 => return Err(wrong_arity("bf.insert")),
            _ => return add_items(tx, rest.as_slice(), creates.then_some(options), true, out),
        }
    }
}

/// An array of results ends with the first error. Without `options`, the filter must exist.
fn add_items(
    tx: &mut dyn Transaction,
    items: &[&[u8]],
    options: Option<Options>,
    is_array: bool,
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let create = || options.ok_or(NOT_FOUND)?.create();
    if items.len() > 1 {
        // The limits apply to the chain as it will be if every item is new.
        let mut chain = read(tx, Access::Update)?.map_or_else(create, |(chain, _)| Ok(chain))?;
        let mut room = chain.last().capacity.saturating_sub(chain.last().items);
        let mut bytes = chain.last().bytes;
        while room < items.len() as u64 && chain.grow().is_ok() {
            room += chain.last().capacity;
            bytes += chain.last().bytes;
        }
        check_probes(&chain, items.len())?;

        // Each bit may be the first of its block.
        let bits = items.len() * chain.last().hashes as usize;
        tx.check_growth((bits * BLOCK_MEMORY).min(2 * bytes as usize + bits))?;
    }

    tx.update(CollectionType::Bloom, |editor| {
        let mut chain = Chain::of(editor.view()).map_or_else(create, Ok)?;
        let mut results = 0;
        let added = chain.add(editor, items, &mut |is_new| {
            results += 1;
            out.boolean(is_new);
        });

        match added {
            Ok(()) => {}
            Err(error) if !is_array => return Err(error.into()),
            Err(error) => {
                results += 1;
                out.error(error);
            }
        }
        if is_array {
            out.prepend(|out| out.array(results));
        }

        if editor.changed {
            chain.store(editor);
            editor.notify(Classes::MODULE, "bf.add");
        }
        Ok(())
    })
}

/// `BF.EXISTS key item` and `BF.MEXISTS key item...`. As in Redis, a key of another type has no items.
fn exists(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let filter = read(tx, Access::Read).or_else(|error| if is_wrong_type(&error) { Ok(None) } else { Err(error) })?;
    if let Some((chain, _)) = &filter {
        check_probes(chain, args.len() - 2)?;
    }
    if !is(args[0], "bf.exists") {
        out.array(args.len() - 2);
    }
    for item in &args[2..] {
        out.boolean(filter.as_ref().is_some_and(|(chain, collection)| chain.contains(*collection, item)));
    }
    Ok(())
}

fn count(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(read(tx, Access::Read)?.map_or(0, |(chain, _)| chain.items()));
    Ok(())
}

/// `BF.INFO key [field]`
fn info(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if args.len() > 3 {
        return Err(wrong_arity("bf.info"));
    }

    let (chain, _) = read(tx, Access::Read)?.ok_or(NOT_FOUND)?;
    let filters = chain.filters.len() as u64;
    let mut fields = vec![
        ("capacity", "Capacity", Some(chain.filters.iter().map(|filter| filter.capacity).sum())),
        // The size in Redis, which allocates all bits at once.
        ("size", "Size", Some(32 + 64 * filters + chain.bytes())),
        ("filters", "Number of filters", Some(filters)),
        ("items", "Number of items inserted", Some(chain.items())),
        ("expansion", "Expansion rate", chain.scales().then_some(chain.expansion.into())),
    ];
    fields.retain(|(name, ..)| args.get(2).is_none_or(|wanted| is(wanted, name)));

    let has_titles = args.len() == 2 || out.is_resp3();
    match fields.len() {
        0 => return Err("Invalid information value".into()),
        len if has_titles => out.map(len),
        len => out.array(len),
    }
    for (_, title, value) in fields {
        if has_titles {
            out.status(title.as_bytes());
        }
        if let Some(value) = value { out.int(value) } else { out.null() }
    }
    Ok(())
}

fn debug(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (chain, _) = read(tx, Access::Read)?.ok_or(NOT_FOUND)?;
    out.array(1 + chain.filters.len());
    out.bulk(format!("size:{}", chain.items()).as_bytes());
    for bloom::Filter { bytes, hashes, capacity, items, error_rate, .. } in &chain.filters {
        let size = format!("bytes:{bytes} bits:{} hashes:{hashes} hashwidth:64", bytes * 8);
        out.bulk(format!("{size} capacity:{capacity} size:{items} ratio:{error_rate}").as_bytes());
    }
    Ok(())
}

/// `BF.SCANDUMP key cursor`. Cursor 0 gets the header. Any other is an offset in the bits plus 1.
fn scan_dump(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (chain, collection) = read(tx, Access::Read)?.ok_or(NOT_FOUND)?;
    let cursor = number::integer(args[2]).ok_or("Second argument must be numeric")?;
    let offset = cursor.cast_unsigned().wrapping_sub(1);
    let (next, chunk) = match chain.bytes_left(offset).map(|left| left.min(CHUNK_BYTES_MAX)) {
        _ if cursor == 0 => (1, chain.encode()),
        Some(len) => (offset + 1 + len, bloom::read(collection, offset, len as usize)),
        None => (0, Vec::new()),
    };
    out.array(2);
    out.int(next);
    out.bulk(&chunk);
    Ok(())
}

/// `BF.LOADCHUNK key cursor chunk`, with a reply of `BF.SCANDUMP`.
fn load_chunk(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const EVENT: &str = "bf.loadchunk";
    let cursor = number::integer(args[2]).ok_or("ERR Second argument must be numeric")?;
    let chunk = args[3];
    out.ok();
    let chain = match read(tx, Access::Update)? {
        Some((chain, _)) => chain,
        None if cursor == 1 => return create(tx, &Chain::decode(chunk)?, EVENT),
        None => return Err(NOT_FOUND.into()),
    };
    let start = u64::try_from(cursor).ok().filter(|end| *end > 0).and_then(|end| end.checked_sub(chunk.len() as u64));
    let offset = start.ok_or(BAD_DATA)?.wrapping_sub(1);
    if chain.bytes_left(offset).ok_or("ERR invalid offset - no link found")? < chunk.len() as u64 {
        return Err("ERR invalid chunk - Too big for current filter".into());
    }
    tx.update(CollectionType::Bloom, |editor| {
        bloom::write(editor, offset, chunk);
        editor.notify(Classes::MODULE, EVENT);
        Ok(())
    })
}
