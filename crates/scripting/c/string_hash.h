/*
 * Makes Lua hash every byte of a string. build.rs has Lua include this file, through Lua's option LUA_USER_H.
 *
 * Lua keeps each string once, in a hash table. From a length of 32 bytes on, its own hash skips bytes. Values that differ only in
 * an id then collide, and a script that reads them takes quadratic time.
 */

/* Only the module for strings is changed. */
#ifdef lstring_c

#include <stdint.h>

/* lua.h includes this file before it declares these types, which Lua's internal headers need. */
typedef LUA_NUMBER lua_Number;
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *, lua_Debug *);

#include "lstring.h"

/* A long string is hashed in blocks. Each word of a block has its own lane, so the processor works on all of them at once. */
enum { LANES = 4, BLOCK_BYTES = LANES * sizeof(uint64_t) };

/* Lua's own function, which is renamed at the end of this file. */
static TString *intern_short_string(lua_State *state, const char *bytes, size_t len);
/* Lua's function that adds a string to the table. */
static TString *newlstr(lua_State *state, const char *bytes, size_t len, unsigned int hash);

static inline uint64_t mix(uint64_t hash, uint64_t word) {
    hash = (hash ^ word) * UINT64_C(0x9E3779B97F4A7C15);
    return hash ^ (hash >> 32);
}

static inline void mix_block(uint64_t *lanes, const char *block) {
    for (int lane = 0; lane < LANES; lane++) {
        uint64_t word;
        memcpy(&word, block + lane * sizeof word, sizeof word);
        lanes[lane] = mix(lanes[lane], word);
    }
}

/* Returns the hash of a string of at least one block. The last block may overlap the block before it. */
static unsigned int hash_long_string(const char *bytes, size_t len) {
    uint64_t lanes[LANES] = {0};
    for (size_t at = 0; at + BLOCK_BYTES < len; at += BLOCK_BYTES) {
        mix_block(lanes, bytes + at);
    }
    mix_block(lanes, bytes + len - BLOCK_BYTES);
    uint64_t hash = len;
    for (int lane = 0; lane < LANES; lane++) {
        hash = mix(hash, lanes[lane]);
    }
    return (unsigned int)mix(hash, 0);
}

/* Returns the Lua string with these bytes, and creates it if it does not exist. */
TString *luaS_newlstr(lua_State *state, const char *bytes, size_t len) {
    /* Short strings keep Lua's hash, because it decides the order in which `pairs` and `cjson.encode` list fields. */
    if (len < BLOCK_BYTES) {
        return intern_short_string(state, bytes, len);
    }
    global_State *shared = G(state);
    unsigned int hash = hash_long_string(bytes, len);
    GCObject *entry = shared->strt.hash[lmod(hash, shared->strt.size)];
    while (entry != NULL) {
        TString *known = rawgco2ts(entry);
        if (known->tsv.hash == hash && known->tsv.len == len && memcmp(getstr(known), bytes, len) == 0) {
            /* A collection that is under way may have found the string unused. It must not free the string now. */
            if (isdead(shared, entry)) {
                changewhite(entry);
            }
            return known;
        }
        entry = entry->gch.next;
    }
    return newlstr(state, bytes, len, hash);
}

#define luaS_newlstr intern_short_string

#endif
