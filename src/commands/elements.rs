//! Scan options and random sampling, which the commands of several collection types share.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::{ErrorText, SYNTAX, check_length, integer, is};
use crate::base::glob;
use crate::base::limits::{COMBINED_MEMBERS_MAX, PATTERN_BYTES_MAX, VALUE_BYTES_MAX};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType;

/// The size limit of a sample with repetition, which the size of the collection does not bound.
const REPEATS_MAX: usize = 1 << 20;

pub(super) fn scan_cursor(arg: &[u8]) -> Result<u64, ErrorText> {
    let text = std::str::from_utf8(arg.trim_ascii_start()).ok();
    Ok(text.and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor")?)
}

/// `[MATCH pattern] [COUNT count] [NOVALUES]`
pub(super) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    pub(crate) count: usize,
    pub(super) with_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(args: &[&'a [u8]], kind: CollectionType) -> Result<Self, ErrorText> {
        let mut options = Self { pattern: None, count: 10, with_values: true };
        let mut args = args.iter().copied();
        while let Some(name) = args.next() {
            if is(name, "count") {
                let count = integer(args.next().ok_or(SYNTAX)?)?;
                options.count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
            } else if is(name, "match") {
                let pattern = args.next().ok_or(SYNTAX)?;
                check_length("pattern", pattern, PATTERN_BYTES_MAX)?;
                options.pattern = (pattern != b"*").then_some(pattern);
            } else if !is(name, "novalues") {
                return Err(SYNTAX.into());
            } else if kind == CollectionType::Hash {
                options.with_values = false;
            } else {
                return Err("ERR NOVALUES option can only be used in HSCAN".into());
            }
        }
        Ok(options)
    }

    pub(crate) fn matches(&self, element: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, element))
    }
}

/// Starts the reply of a scan. `len` elements must follow.
pub(super) fn scan_header(out: &mut ReplyWriter<'_>, cursor: u64, len: usize) {
    out.array(2);
    out.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    out.array(len);
}

/// Parses the size of a sample. A negative size allows repetition.
pub(super) fn sample_count(arg: &[u8]) -> Result<i64, ErrorText> {
    match integer(arg)? {
        i64::MIN => Err(format!("ERR value is out of range, value must between -{0} and {0}", i64::MAX).into()),
        count => Ok(count),
    }
}

/// Selects random elements by index. `at` returns `None` for at most `hidden` of the indices below `len`.
pub(crate) fn sample<T>(
    mut rng: SmallRng,
    count: i64,
    len: usize,
    hidden: usize,
    at: impl Fn(usize) -> Option<T>,
) -> Result<Vec<T>, ErrorText> {
    let size = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if hidden >= len {
        Ok(Vec::new())
    } else if count >= 0 && size >= len - hidden {
        Ok((0..len).filter_map(at).collect())
    } else if count >= 0 {
        Ok(rand::seq::index::sample(&mut rng, len, size + hidden).into_iter().filter_map(at).take(size).collect())
    } else if size > REPEATS_MAX {
        Err(format!("ERR value is out of range, a negative count may not be below -{REPEATS_MAX}").into())
    } else if hidden > len / 2 {
        let visible: Vec<usize> = (0..len).filter(|index| at(*index).is_some()).collect();
        Ok((0..size).filter_map(|_| at(visible[rng.random_range(0..visible.len())])).collect())
    } else {
        Ok(std::iter::repeat_with(|| rng.random_range(0..len)).filter_map(at).take(size).collect())
    }
}

/// Fails if a command would read too many members of inputs with these sizes. An intersection reads only as many from
/// each as the smallest has.
pub(super) fn check_inputs(sizes: impl Iterator<Item = usize> + Clone, is_intersection: bool) -> Result<(), ErrorText> {
    let each_max = sizes.clone().min().filter(|_| is_intersection).unwrap_or(usize::MAX);
    if sizes.map(|size| size.min(each_max)).sum::<usize>() <= COMBINED_MEMBERS_MAX {
        return Ok(());
    }
    Err(format!("ERR the command would read more than {COMBINED_MEMBERS_MAX} members, nothing was done").into())
}

/// Refuses a reply that repeats elements of these lengths until it is too large to send.
pub(super) fn check_reply_size(lengths: impl Iterator<Item = usize>) -> Result<(), ErrorText> {
    if lengths.fold(0, usize::saturating_add) > VALUE_BYTES_MAX {
        return Err(format!("ERR the reply would exceed the limit of {VALUE_BYTES_MAX} bytes").into());
    }
    Ok(())
}
