//! C's conversions of numbers, on which the results of Redis's Lua libraries depend.
#![allow(unsafe_code)]

use std::ffi::{CString, c_char, c_int};
use std::ptr;

unsafe extern "C" {
    fn snprintf(buffer: *mut c_char, size: usize, format: *const c_char, ...) -> c_int;
    fn strtod(text: *const c_char, end: *mut *mut c_char) -> f64;
}

/// Truncates as x86-64 does, which gives the minimum for every number that is out of range.
pub(super) fn to_long(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Like [`to_long`], with twice the range. A negative number wraps around.
pub(super) fn to_unsigned_long(number: f64) -> u64 {
    const HALF: u64 = 1 << 63;
    if number >= HALF as f64 { to_long(number - HALF as f64) as u64 ^ HALF } else { to_long(number) as u64 }
}

/// Appends a number in the format `%g`, with up to 14 significant digits.
pub(super) fn write(out: &mut Vec<u8>, number: f64, digits: c_int) {
    let mut text = [0_u8; 32];
    // SAFETY: the arguments match the format, and the size is that of the buffer.
    let len = unsafe { snprintf(text.as_mut_ptr().cast(), text.len(), c"%.*g".as_ptr(), digits, number) };
    out.extend_from_slice(&text[..len as usize]);
}

/// The longest prefix that is a number, and its length. It can be hexadecimal, `inf` or `nan`.
pub(super) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let len = text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
    let text = CString::new(&text[..len]).ok()?;
    let mut end = ptr::null_mut();
    // SAFETY: the text ends with a NUL.
    let number = unsafe { strtod(text.as_ptr(), &raw mut end) };
    Some((number, end.addr() - text.as_ptr().addr())).filter(|(_, len)| *len > 0)
}
