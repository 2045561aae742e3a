//! The functions that `patches.h` builds into Lua: errors that unwind, read-only tables and checks of the limits.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use mlua_sys::{self as ffi, lua_State};

use super::state;

/// The offset of the collector's flags in a table, after a pointer and the type.
const FLAGS_OFFSET: usize = size_of::<*const c_void>() + 1;
/// The only flag that the collector neither reads nor changes.
const READ_ONLY: u8 = 0x80;

// Internal functions of Lua.
unsafe extern "C-unwind" {
    fn luaD_throw(lua: *mut lua_State, status: c_int) -> !;
    fn luaG_runerror(lua: *mut lua_State, format: *const c_char, ...) -> !;
    fn luaS_newlstr(lua: *mut lua_State, text: *const c_char, len: usize) -> *mut c_void;
    fn luaH_set(lua: *mut lua_State, table: *mut c_void, key: *const c_void) -> *mut c_void;
}

/// The payload with which a Lua error unwinds. The error's value stays on the Lua stack.
struct Thrown;

/// Returns false if `body` raises a Lua error. A panic passes through.
pub(super) fn protect(body: impl FnOnce()) -> bool {
    match catch_unwind(AssertUnwindSafe(body)) {
        Ok(()) => true,
        Err(payload) if payload.is::<Thrown>() => false,
        Err(panic) => resume_unwind(panic),
    }
}

/// Raises an error that bypasses the handler of `xpcall`, which would run with the hook suspended.
pub(super) unsafe fn interrupt(lua: *mut lua_State) -> ! {
    // SAFETY: the caller is a callback of `lua`. This kind of error needs no value.
    unsafe { luaD_throw(lua, ffi::LUA_ERRMEM) }
}

/// Lua would exit the process if it ran out of memory while it reports another error.
pub(super) unsafe extern "C-unwind" fn on_unprotected_error(_: *mut lua_State) -> c_int {
    trellis_lua_throw()
}

/// Makes a table read-only for scripts.
pub(super) unsafe fn freeze(table: *const c_void) {
    // SAFETY: the caller passes a live table.
    unsafe { *table.cast::<u8>().cast_mut().add(FLAGS_OFFSET) |= READ_ONLY }
}

#[unsafe(no_mangle)]
extern "C-unwind" fn trellis_lua_throw() -> ! {
    resume_unwind(Box::new(Thrown))
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn trellis_lua_try(
    body: unsafe extern "C-unwind" fn(*mut lua_State, *mut c_void),
    lua: *mut lua_State,
    data: *mut c_void,
) -> c_int {
    // SAFETY: Lua passes a function and its own arguments.
    (!protect(|| unsafe { body(lua, data) })).into()
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn trellis_lua_work(lua: *mut lua_State, steps: usize) {
    // SAFETY: library functions run only during `State::enter`.
    unsafe { state::invoke(lua, |stack| stack.run().work(steps).map(|()| 0)) };
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn trellis_lua_new_string(
    lua: *mut lua_State,
    text: *const c_char,
    len: usize,
) -> *mut c_void {
    // SAFETY: these are the arguments of the call that this function replaces, which can also raise an error.
    unsafe {
        if len >= 1024 {
            trellis_lua_work(lua, len / 1024);
        }
        luaS_newlstr(lua, text, len)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn trellis_lua_check_writable(lua: *mut lua_State, table: *const c_void) {
    // SAFETY: Lua has checked that the value is a table.
    unsafe {
        if *table.cast::<u8>().add(FLAGS_OFFSET) & READ_ONLY != 0 && !state::allow_change(lua, table) {
            luaG_runerror(lua, c"Attempt to modify a readonly table".as_ptr());
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn trellis_lua_set(
    lua: *mut lua_State,
    table: *mut c_void,
    key: *const c_void,
) -> *mut c_void {
    // SAFETY: these are the arguments of the call that this function replaces.
    unsafe {
        trellis_lua_check_writable(lua, table);
        luaH_set(lua, table, key)
    }
}
