/*
 * Changes to Lua 5.1.5. lua.h includes this file as LUA_USER_H, and each of Lua's source files defines a macro with
 * its own name before that. The trellis_lua_ functions are in patches.rs. See ADR 0029.
 */

struct lua_State;
int trellis_lua_try(void (*body)(struct lua_State *, void *), struct lua_State *L, void *data);
_Noreturn void trellis_lua_throw(void);
void trellis_lua_work(struct lua_State *L, size_t steps);
void trellis_lua_check_writable(struct lua_State *L, const void *table);

/* Errors unwind the stack, because longjmp would skip the destructors of Rust frames. Lua's only use of LUAI_TRY calls
 * f(L, ud). An error without a status comes from the panic function, which only a failed allocation reaches. */
#undef LUAI_THROW
#undef LUAI_TRY
#undef luai_jmpbuf
#define LUAI_THROW(L, c) trellis_lua_throw()
#define LUAI_TRY(L, c, body) \
    if (trellis_lua_try(f, L, ud) && (c)->status == 0) (c)->status = LUA_ERRMEM
#define luai_jmpbuf int

/* As in Redis, a long string may contain "[[". */
#undef LUA_COMPAT_LSTR

/* A new coroutine has its own instruction count, so a tree of short ones would never reach the hook. */
#undef luai_userstatethread
#define luai_userstatethread(L, thread) trellis_lua_work(L, 100)

#ifdef ldo_c
/* Bytecode can corrupt memory, so every chunk is parsed as source text. */
#define luaU_undump luaY_parser
#endif

#ifdef lstring_c
/* As in Redis, the hash covers every byte of a string. This decides the order of pairs, and keeps similar long strings
 * from colliding. Lua declares a stride named "step" on line 78 and uses it on line 80, where it becomes 1. */
#define JOIN(a, b) a##b
#define STEP_ON(line) JOIN(step_on_line_, line)
#define step STEP_ON(__LINE__)
enum { step_on_line_80 = 1 };
#endif

/* These are all the ways in which a script can change a table that it did not just create. */
#ifdef lvm_c
#define luaH_set trellis_lua_set
#endif

#if defined(lbaselib_c) || defined(ltablib_c)
#define WRITABLE(L, t) trellis_lua_check_writable(L, lua_topointer(L, t))
#define lua_rawset(L, t) (WRITABLE(L, t), lua_rawset(L, t))
#define lua_rawseti(L, t, n) (WRITABLE(L, t), lua_rawseti(L, t, n))
#define lua_setmetatable(L, t) (WRITABLE(L, t), lua_setmetatable(L, t))
#endif

/* One instruction can build a long string, so its bytes count as work. */
#ifdef lvm_c
#define luaS_newlstr trellis_lua_new_string
#endif

#ifdef lstrlib_c
#define luaL_prepbuffer(B) (trellis_lua_work((B)->L, LUAL_BUFFERSIZE / 1024), luaL_prepbuffer(B))
#define lua_pushlstring(L, text, len) \
    ((len) >= 1024 ? trellis_lua_work(L, (len) / 1024) : (void)0, lua_pushlstring(L, text, len))
#endif

#ifdef ltablib_c
/* The loops of the table library execute no instructions, so they check the limits themselves. */
#define lua_rawgeti(L, t, n) (trellis_lua_work(L, 1), lua_rawgeti(L, t, n))
#define lua_next(L, t) (trellis_lua_work(L, 1), lua_next(L, t))
#endif
