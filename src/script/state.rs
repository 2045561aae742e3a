//! The boundary to Lua: owns the interpreter, and gives Rust functions checked access to its stack.
//!
//! Any method of [`Stack`] may raise a Lua error. Errors unwind the stack, so Rust destructors run.
#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::{Cell, RefCell};
use std::collections::HashMap; // Only looked up, so its order does not matter.
use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};
use std::rc::Rc;

use foldhash::fast::FixedState;
use mlua_sys::{self as ffi, lua_State};

use super::run::{MEMORY_BYTES_MAX, Run};
use super::{Error, Function, Returned, patches};
use crate::base::number::c_text;

/// Instructions between two checks of the limits. It is small because one instruction can copy a long string.
const CHECK_INTERVAL: c_int = 100;
const ALIGN: usize = 16;
const SCRIPT_NAME: &CStr = c"@user_script";
pub(super) const FUNCTION_NAME: &CStr = c"@user_function";
/// The stack slots that any one method may need.
const SLOTS_PER_PUSH: c_int = 4;
/// The call frames searched for the script's current line.
const FRAMES_MAX: c_int = 8;

/// A stack position: from 1 upwards, or from -1 at the top downwards.
pub(super) type Index = c_int;
pub(super) const REGISTRY: Index = ffi::LUA_REGISTRYINDEX;
pub(super) const GLOBALS: Index = ffi::LUA_GLOBALSINDEX;

/// The registry index of each compiled script, by SHA-1.
type CompiledScripts = HashMap<Box<[u8]>, usize, FixedState>;

/// The state that callbacks reach through the allocator's user data.
#[derive(Default)]
struct Shared {
    used_bytes: Cell<usize>,
    is_exhausted: Cell<bool>,
    /// The tables that scripts cannot change. Any other table that has the read-only flag is only watched.
    frozen: RefCell<Vec<*const c_void>>,
    has_changed_table: Cell<bool>,
    scripts: RefCell<CompiledScripts>,
    /// Points to the current [`Run`] during [`State::enter`].
    run: Cell<*mut c_void>,
}

/// An interpreter. Its stack holds the error handler and the entry function.
pub(super) struct State {
    lua: NonNull<lua_State>,
    shared: Rc<Shared>,
}

impl State {
    /// Opens the libraries that cannot reach the system.
    pub(crate) fn new(entry: Function, on_error: Function) -> Option<Self> {
        let shared = Rc::<Shared>::default();
        // SAFETY: `shared` outlives the interpreter. These calls stay far below the memory limit, so they cannot raise.
        unsafe {
            let lua = NonNull::new(ffi::lua_newstate(allocate, Rc::as_ptr(&shared).cast_mut().cast()))?;
            ffi::lua_atpanic(lua.as_ptr(), patches::on_unprotected_error);
            for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math] {
                ffi::lua_pushcfunction(lua.as_ptr(), open);
                ffi::lua_call(lua.as_ptr(), 0, 0);
            }
            push_function(lua.as_ptr(), on_error, 0);
            push_function(lua.as_ptr(), entry, 0);
            set_hook(lua.as_ptr(), CHECK_INTERVAL);
            Some(Self { lua, shared })
        }
    }

    /// Calls the entry function. Returns false if it raises an error.
    pub(super) fn enter(&mut self, run: &mut Run<'_>) -> bool {
        let lua = self.lua.as_ptr();
        self.shared.run.set(ptr::from_mut(run).cast());
        // SAFETY: the call is protected, and callbacks run only during it, while `run` is borrowed.
        unsafe {
            ffi::lua_pushvalue(lua, 2);
            let mut status = ffi::LUA_ERRMEM;
            if !patches::protect(|| status = ffi::lua_pcall(lua, 0, 0, 1)) {
                return false;
            }
            ffi::lua_settop(lua, 2);
            if run.stop.is_some() {
                set_hook(lua, CHECK_INTERVAL);
            }
            status == ffi::LUA_OK
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.shared.used_bytes.get()
    }

    /// Returns true once an allocation has been refused.
    pub(super) fn is_exhausted(&self) -> bool {
        self.shared.is_exhausted.get()
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: the interpreter is idle, and scripts cannot create finalizers.
        unsafe { ffi::lua_close(self.lua.as_ptr()) }
    }
}

unsafe extern "C" fn allocate(shared: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    // SAFETY: Lua passes the pointer given to `lua_newstate`, and a block of this allocator with its size.
    unsafe {
        let shared = &*shared.cast::<Shared>();
        let used = (shared.used_bytes.get() - old).saturating_add(new);
        if used > MEMORY_BYTES_MAX {
            shared.is_exhausted.set(true);
            return ptr::null_mut();
        }
        shared.used_bytes.set(used);
        let layout = |size| Layout::from_size_align_unchecked(size, ALIGN);
        let block = match (block.is_null(), new) {
            (true, 0) => return ptr::null_mut(),
            (false, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                return ptr::null_mut();
            }
            (true, _) => alloc::alloc(layout(new)),
            (false, _) => alloc::realloc(block.cast(), layout(old), new),
        };
        if block.is_null() { alloc::handle_alloc_error(layout(new)) } else { block.cast() }
    }
}

unsafe fn set_hook(lua: *mut lua_State, interval: c_int) {
    unsafe extern "C-unwind" fn hook(lua: *mut lua_State, _: *mut ffi::lua_Debug) {
        // SAFETY: hooks run only during `State::enter`.
        unsafe { invoke(lua, |stack| stack.check_limits().map(|()| 0)) };
    }
    // SAFETY: the caller passes a live interpreter.
    unsafe { ffi::lua_sethook(lua, Some(hook), ffi::LUA_MASKCOUNT, interval) };
}

/// Pops `captured` values, which become the upvalues from 2 on.
unsafe fn push_function(lua: *mut lua_State, function: Function, captured: c_int) {
    unsafe extern "C-unwind" fn call(lua: *mut lua_State) -> c_int {
        // SAFETY: the upvalue is written below, and scripts have no `debug` library to change it.
        unsafe { invoke(lua, ffi::lua_touserdata(lua, ffi::lua_upvalueindex(1)).cast::<Function>().read()) }
    }
    // SAFETY: the caller passes a live interpreter, and user data is aligned for a pointer.
    unsafe {
        ffi::lua_newuserdata(lua, size_of::<Function>()).cast::<Function>().write(function);
        ffi::lua_insert(lua, -1 - captured);
        ffi::lua_pushcclosure(lua, call, 1 + captured);
    }
}

/// Runs a callback, and raises its error in Lua.
pub(super) unsafe fn invoke(lua: *mut lua_State, function: impl FnOnce(&mut Stack<'_>) -> Returned) -> c_int {
    // SAFETY: the caller is a callback of `lua`, whose allocator data is a `Shared`.
    unsafe {
        let mut shared = ptr::null_mut();
        ffi::lua_getallocf(lua, &raw mut shared);
        let mut stack = Stack { lua, shared: &*shared.cast(), args: ffi::lua_gettop(lua) };

        match function(&mut stack) {
            Ok(results) => return results.clamp(0, stack.top()),
            Err(Error::Pushed) => _ = stack.checked(-1),
            Err(Error::Message(text)) => {
                // The error may be that the stack is full.
                ffi::lua_settop(lua, stack.args);
                ffi::luaL_where(lua, 1);
                stack.push_bytes(text.as_bytes());
                ffi::lua_concat(lua, 2);
            }
            Err(Error::Stopped) => {
                // Every further instruction fails too, so the script cannot continue by catching the error.
                set_hook(lua, 1);
                patches::interrupt(lua);
            }
        }
        ffi::lua_error(lua)
    }
}

/// Returns true if a script may change a table that has the read-only flag, and then records the change.
pub(super) unsafe fn allow_change(lua: *mut lua_State, table: *const c_void) -> bool {
    let mut shared = ptr::null_mut();
    // SAFETY: the caller passes a live interpreter, whose allocator data is a `Shared`.
    let shared = unsafe {
        ffi::lua_getallocf(lua, &raw mut shared);
        &*shared.cast::<Shared>()
    };
    let is_watched = !shared.frozen.borrow().contains(&table);
    shared.has_changed_table.set(is_watched || shared.has_changed_table.get());
    is_watched
}

/// A view of a Lua value.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Value<'a> {
    Nil,
    Bool(bool),
    Number(f64),
    String(&'a [u8]),
    /// Pushing this creates an empty table.
    Table,
    /// `cjson.null`.
    Null,
    Function,
    Thread,
}

/// The stack frame of a Rust function, which grows to 8,000 values. Arguments cannot be popped, so they live for `'a`.
pub(super) struct Stack<'a> {
    lua: *mut lua_State,
    shared: &'a Shared,
    args: Index,
}

impl<'a> Stack<'a> {
    pub(crate) fn run(&mut self) -> &mut Run<'a> {
        // SAFETY: the run outlives all callbacks. No other callback can start while `self` is borrowed.
        unsafe { &mut *self.shared.run.get().cast() }
    }

    /// Fails if the script must stop.
    pub(super) fn check_limits(&mut self) -> Result<(), Error> {
        if self.shared.is_exhausted.get() { Err(self.run().out_of_memory()) } else { self.run().check_limits() }
    }

    /// The number of arguments.
    pub(crate) fn args(&self) -> Index {
        self.args
    }

    pub(super) fn top(&self) -> Index {
        // SAFETY: the interpreter is live.
        unsafe { ffi::lua_gettop(self.lua) }
    }

    #[inline]
    fn checked(&self, at: Index) -> Index {
        let is_in_frame = |top: Index| at != 0 && (-top..=top + SLOTS_PER_PUSH).contains(&at);
        assert!(at == REGISTRY || at == GLOBALS || is_in_frame(self.top()));
        at
    }

    /// Makes room for the values that a method pushes. Lua does not check.
    #[inline]
    fn reserve(&mut self) {
        if self.top() - self.args + SLOTS_PER_PUSH >= ffi::LUA_MINSTACK {
            // SAFETY: the previous call left room for an error message.
            unsafe { ffi::luaL_checkstack_(self.lua, 2 * SLOTS_PER_PUSH, c"too many values".as_ptr()) }
        }
    }

    /// Checks that `at` is a table, and that `operands` values can be popped.
    fn table(&self, at: Index, operands: Index) -> Index {
        // SAFETY: the index is checked.
        let is_table = at == REGISTRY || unsafe { ffi::lua_type(self.lua, self.checked(at)) } == ffi::LUA_TTABLE;
        assert!(is_table && (operands == 0 || self.top() - operands >= self.args));
        at
    }

    pub(crate) fn get(&self, at: Index) -> Value<'_> {
        // SAFETY: the value stays on the stack while `self` is borrowed.
        unsafe { self.view(self.checked(at)) }
    }

    /// An argument, or nil if there is none.
    pub(crate) fn arg(&self, at: Index) -> Value<'a> {
        // SAFETY: arguments stay on the stack.
        if (1..=self.args).contains(&at) { unsafe { self.view(at) } } else { Value::Nil }
    }

    unsafe fn view(&self, at: Index) -> Value<'a> {
        // SAFETY: the caller passes a valid index, and limits the lifetime to that of the stack slot.
        unsafe {
            match ffi::lua_type(self.lua, at) {
                ffi::LUA_TBOOLEAN => Value::Bool(ffi::lua_toboolean(self.lua, at) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.lua, at)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstring(self.lua, at, &raw mut len);
                    Value::String(std::slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TLIGHTUSERDATA => Value::Null,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                _ => Value::Nil,
            }
        }
    }

    /// Returns a string. A number is converted in place.
    pub(super) fn text(&mut self, at: Index) -> Option<&[u8]> {
        // SAFETY: the index is checked.
        unsafe { ffi::lua_tolstring(self.lua, self.checked(at), ptr::null_mut()) };
        if let Value::String(text) = self.get(at) { Some(text) } else { None }
    }

    /// Returns a number, or the value of a numeric string.
    pub(crate) fn number(&self, at: Index) -> Option<f64> {
        // SAFETY: the index is checked.
        unsafe { (ffi::lua_isnumber(self.lua, self.checked(at)) != 0).then(|| ffi::lua_tonumber(self.lua, at)) }
    }

    /// Pushes a value. The view of a function or thread becomes nil.
    #[inline]
    pub(crate) fn push(&mut self, value: Value<'_>) {
        self.reserve();
        // SAFETY: these calls have no operands on the stack, and strings are copied.
        unsafe {
            match value {
                Value::Nil | Value::Function | Value::Thread => ffi::lua_pushnil(self.lua),
                Value::Bool(truth) => ffi::lua_pushboolean(self.lua, truth.into()),
                Value::Number(number) => ffi::lua_pushnumber(self.lua, number),
                Value::String(text) => ffi::lua_pushlstring_(self.lua, text.as_ptr().cast(), text.len()),
                Value::Table => self.push_array(0),
                Value::Null => ffi::lua_pushlightuserdata(self.lua, ptr::null_mut()),
            }
        }
    }

    pub(super) fn push_array(&mut self, capacity: usize) {
        self.reserve();
        // SAFETY: the call has no operands on the stack.
        unsafe { ffi::lua_createtable(self.lua, capacity.try_into().unwrap_or(0), 0) }
    }

    pub(super) fn push_copy(&mut self, at: Index) {
        self.reserve();
        // SAFETY: the index is checked.
        unsafe { ffi::lua_pushvalue(self.lua, self.checked(at)) }
    }

    pub(super) fn push_function(&mut self, function: Function) {
        self.push_closure(function, 0);
    }

    /// Replaces `captured` values with a function that can read them with [`Self::captured`].
    pub(super) fn push_closure(&mut self, function: Function, captured: u8) {
        assert!(self.top() - Index::from(captured) >= self.args);
        self.reserve();
        // SAFETY: the operands are checked.
        unsafe { push_function(self.lua, function, captured.into()) }
    }

    /// A value of the running closure, from 0 on.
    pub(super) fn captured(&self, n: u8) -> Value<'a> {
        // SAFETY: a missing upvalue reads as nil. The closure keeps its strings, because only numbers are replaced.
        unsafe { self.view(ffi::lua_upvalueindex(2 + Index::from(n))) }
    }

    /// Replaces a number of the running closure.
    pub(super) fn set_captured(&mut self, n: u8, number: f64) {
        assert!(matches!(self.captured(n), Value::Number(_)));
        self.push(Value::Number(number));
        // SAFETY: the upvalue exists.
        unsafe { ffi::lua_replace(self.lua, ffi::lua_upvalueindex(2 + Index::from(n))) }
    }

    pub(super) fn pop(&mut self, count: u8) {
        let top = self.top() - Index::from(count);
        assert!(top >= self.args);
        // SAFETY: the new top is within the frame.
        unsafe { ffi::lua_settop(self.lua, top) }
    }

    /// Moves the value on top below the `count` values under it.
    pub(super) fn move_below(&mut self, count: Index) {
        assert!(count >= 0 && self.top() - count > self.args);
        // SAFETY: the position is within the frame.
        unsafe { ffi::lua_insert(self.lua, -1 - count) }
    }

    /// Makes a table read-only for scripts. The methods here can still change it.
    pub(super) fn freeze(&mut self, table: Index) {
        self.watch(table);
        // SAFETY: the table is checked.
        self.shared.frozen.borrow_mut().push(unsafe { ffi::lua_topointer(self.lua, self.table(table, 0)) });
    }

    /// Makes a script's changes of a table set [`Self::has_changed_table`].
    pub(super) fn watch(&mut self, table: Index) {
        // SAFETY: the table is checked.
        unsafe { patches::freeze(ffi::lua_topointer(self.lua, self.table(table, 0))) }
    }

    pub(super) fn scripts(&self) -> &RefCell<CompiledScripts> {
        &self.shared.scripts
    }

    pub(super) fn has_changed_table(&self) -> &Cell<bool> {
        &self.shared.has_changed_table
    }

    /// Checks that `at` is a function, and returns false for a native one, whose upvalues are private.
    fn is_lua_function(&self, at: Index) -> bool {
        assert!(self.get(at) == Value::Function);
        // SAFETY: the index is checked.
        unsafe { ffi::lua_iscfunction(self.lua, at) == 0 }
    }

    /// Pushes upvalue `n` of a Lua function, if it has one.
    pub(super) fn push_upvalue(&mut self, function: Index, n: c_int) -> bool {
        self.reserve();
        // SAFETY: the function is checked, and Lua checks `n`.
        self.is_lua_function(function) && unsafe { !ffi::lua_getupvalue(self.lua, function, n).is_null() }
    }

    /// Pops a value, and stores it as upvalue `n` of a Lua function, which must have one.
    pub(super) fn set_upvalue(&mut self, function: Index, n: c_int) {
        assert!(self.is_lua_function(function) && self.top() > self.args);
        // SAFETY: the operands are checked, and Lua checks `n`.
        unsafe { ffi::lua_setupvalue(self.lua, function, n) };
    }

    /// Pops a table, and makes it the globals of the Lua function below it.
    pub(super) fn set_environment(&mut self) {
        assert!(self.is_lua_function(-2));
        self.table(-1, 1);
        // SAFETY: the operands are checked.
        unsafe { ffi::lua_setfenv(self.lua, -2) };
    }

    /// Replaces the key on top with its value in a table, ignoring metamethods.
    pub(super) fn raw_get(&mut self, table: Index) {
        // SAFETY: the table and operands are checked.
        unsafe { ffi::lua_rawget_(self.lua, self.table(table, 1)) }
    }

    /// Like [`Self::raw_get`], with metamethods.
    pub(super) fn lookup(&mut self, table: Index) {
        // SAFETY: the table and operands are checked.
        unsafe { ffi::lua_gettable_(self.lua, self.table(table, 1)) }
    }

    /// Pops a value and the key below it, and stores them in a table.
    pub(super) fn raw_set(&mut self, table: Index) {
        // SAFETY: the table and operands are checked.
        unsafe { ffi::lua_rawset(self.lua, self.table(table, 2)) }
    }

    pub(super) fn push_element(&mut self, table: Index, n: usize) {
        self.reserve();
        // SAFETY: the table is checked.
        unsafe { ffi::lua_rawgeti_(self.lua, self.table(table, 0), n as c_int) }
    }

    /// Pops a value, and stores it as element `n` of the table below it.
    pub(super) fn set_element(&mut self, n: usize) {
        // SAFETY: the table and operands are checked.
        unsafe { ffi::lua_rawseti_(self.lua, self.table(-2, 1), n as c_int) }
    }

    /// Pops a key, and pushes the table's next key and value if there is one.
    pub(super) fn next_pair(&mut self, table: Index) -> bool {
        self.reserve();
        // SAFETY: the table and operands are checked.
        unsafe { ffi::lua_next(self.lua, self.table(table, 1)) != 0 }
    }

    /// Replaces a function and its arguments with its first result.
    pub(crate) fn call(&mut self, args: Index) {
        assert!(args >= 0 && self.top() - args > self.args);
        // SAFETY: the operands are checked.
        unsafe { ffi::lua_call(self.lua, args, 1) }
    }

    /// Calls the first argument with the others. Replaces the frame with true and the results, or false and the error.
    pub(super) fn call_arguments(&mut self) -> bool {
        assert!(self.args > 0 && self.top() == self.args);
        // SAFETY: the operands are checked. The only caller, `pcall`, holds no view of an argument.
        unsafe {
            ffi::lua_pushboolean(self.lua, 1);
            ffi::lua_insert(self.lua, 1);
            let is_ok = ffi::lua_pcall(self.lua, std::mem::take(&mut self.args) - 1, ffi::LUA_MULTRET, 0) == 0;
            if !is_ok {
                ffi::lua_pushboolean(self.lua, 0);
                ffi::lua_replace(self.lua, 1);
            }
            is_ok
        }
    }

    /// Like [`Self::load`], for a whole script. A `#!` line is skipped, but counts in line numbers.
    pub(crate) fn compile(&mut self, source: &[u8], is_users: bool) -> bool {
        let start = if source.starts_with(b"#!") { memchr::memchr(b'\n', source).unwrap_or(0) } else { 0 };
        self.load(&source[start..], if is_users { SCRIPT_NAME } else { c"=library" }.to_bytes())
    }

    /// Compiles source text, never bytecode. Pushes the function, or pushes a message and returns false.
    pub(super) fn load(&mut self, source: &[u8], name: &[u8]) -> bool {
        // The parser does not keep the name from being collected (CVE-2025-49844), so it stays on the stack.
        self.push_bytes(c_text(name, usize::MAX));
        // SAFETY: the pointers are valid during the call, and Lua's strings end with a NUL.
        unsafe {
            let name = ffi::lua_tostring(self.lua, -1);
            let status = ffi::luaL_loadbuffer(self.lua, source.as_ptr().cast(), source.len(), name);
            ffi::lua_remove(self.lua, -2);
            status == ffi::LUA_OK
        }
    }

    /// The line that the script is executing. It can be unknown after a tail call, which replaces the caller's frame.
    pub(crate) fn line(&mut self) -> Option<c_int> {
        // SAFETY: zero is valid for all fields, and `lua_getinfo` sets `source` to a C string.
        (0..FRAMES_MAX).find_map(|level| unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            let found = ffi::lua_getstack(self.lua, level, &raw mut frame) != 0
                && ffi::lua_getinfo(self.lua, c"Sl".as_ptr(), &raw mut frame) != 0;
            (found && [SCRIPT_NAME, FUNCTION_NAME].contains(&CStr::from_ptr(frame.source))).then_some(frame.currentline)
        })
    }
}
