/* Results of Z-machine routine calls, kept so that a repeated call need not run.
 *
 * The commands tried in one state make the same calls again and again: what is in scope, whether
 * there is light, which object a word names. A call that only computes depends on its arguments and
 * on the bytes of memory that it reads. It is recorded as those bytes, the bytes that it writes and
 * its result. A later call with the same arguments is replayed if all those bytes are unchanged.
 * A call that prints, rolls dice or needs the interpreter in any other way is not recorded.
 *
 * Calls with equal arguments read the same addresses up to the first byte that differs. So their
 * records form a tree: a record's children are found by the position and value of that byte.
 */
#include "zdecode.h"

enum {
    LOG_SIZE = 1 << 16,   /* memory accesses of one recorded call */
    ARENA_SIZE = 1 << 21, /* 32-bit words of all records */
    MEMO_SLOTS = 1 << 17,
    MOST_OPEN = 64, /* nested calls that are recorded at once */
    FIRST_RECORD = 8, /* a smaller parent is the number of a call's operands */
    WRITTEN = 1 << 8,
};

/* Rough costs in nanoseconds, to decide which routines are worth recording. */
enum { COST_OF_JUMP = 30, COST_OF_LOOKUP = 30, COST_OF_RECORD = 100, COST_OF_ACCESS = 4 };
enum { MOST_DEBT = 50000, MOST_CREDIT = 1000000, LONGEST_PAUSE = 16 };

/* One byte of memory: address << 16 | WRITTEN or 0 | value. */
typedef uint32_t cell;

/* Where a record hangs in the tree. */
typedef struct {
    uint32_t parent; /* offset of a record in the arena, or the number of operands */
    uint32_t key[2]; /* position and value of the byte that differs, or the operands */
} branch;

typedef struct {
    branch from;
    uint32_t jumps; /* and calls, that the call made */
    uint32_t reads, writes, result;
    cell cells[]; /* the reads in their order, then the writes */
} record;

typedef struct {
    int32_t balance; /* time saved less time spent */
    uint32_t pause : 24; /* calls to let pass */
    uint32_t failures : 8;
} account;

typedef struct {
    branch from;
    uint64_t start; /* in the log */
    int left;       /* the loop's count of jumps and calls */
    word frame, routine;
} open_call;

typedef struct memo {
    uint64_t logged;
    uint32_t used, records, depth, stamp;
    open_call open[MOST_OPEN];
    account accounts[1 << 16]; /* by packed address */
    uint32_t seen[1 << 16];    /* by address: stamp if read, stamp + 1 if written */
    uint32_t slots[MEMO_SLOTS];
    cell log[LOG_SIZE];
    word written[1 << 16];
    uint32_t arena[ARENA_SIZE];
} memo;

/* Log that bytes are read (how is 0) or WRITTEN. */
__attribute__((noinline, cold)) static void note(memo *k, const byte *m, word address, int bytes,
                                                 unsigned how) {
    for (; bytes; bytes--, address++)
        k->log[k->logged++ % LOG_SIZE] = (cell)address << 16 | how | m[address];
}

/* Begin a turn. Records are dropped only here, since an open call points to one. */
static void memo_begin(memo *k) {
    k->depth = 0;
    if (k->used && k->used < ARENA_SIZE / 4 * 3 && k->records < MEMO_SLOTS / 2) return;
    memset(k->slots, 0, sizeof k->slots);
    k->used = FIRST_RECORD;
    k->records = 0;
}

/* Add to a routine's balance. One that does not pay is left alone for ever longer. */
static void book(memo *k, word routine, int64_t gain) {
    account *a = &k->accounts[routine];
    int64_t balance = a->balance + gain;
    if (balance < -MOST_DEBT) {
        a->failures += a->failures < LONGEST_PAUSE;
        a->pause = 64u << a->failures;
        balance = 0;
    } else if (balance > MOST_CREDIT) {
        a->failures = 0;
        balance = MOST_CREDIT;
    }
    a->balance = (int32_t)balance;
}

/* Return the slot that holds a branch's record, or the free one where it belongs. */
static uint32_t *slot_of(memo *k, branch b) {
    uint32_t hash = ((b.parent * 2654435761u ^ b.key[0]) * 2246822519u ^ b.key[1]) * 3266489917u;
    uint32_t slot = hash >> 15;
    while (k->slots[slot] && memcmp(k->arena + k->slots[slot], &b, sizeof b))
        slot = (slot + 1) % MEMO_SLOTS;
    return &k->slots[slot];
}

/* Replay a call and return its record; or begin to record it and return NULL.
 *
 * operands are the routine and its arguments, frame is the number that the call's frame will have.
 */
static const record *memo_call(memo *k, byte *m, const word operands[4], int count, word frame,
                               int left) {
    branch b = {(uint32_t)count,
                {(uint32_t)operands[0] << 16 | operands[1], (uint32_t)operands[2] << 16 | operands[3]}};
    uint32_t i = 0, offset;
    int64_t cost = COST_OF_LOOKUP;
    for (; (offset = *slot_of(k, b)); cost += COST_OF_LOOKUP) {
        const record *r = (const record *)(k->arena + offset);
        while (i < r->reads && m[r->cells[i] >> 16] == (byte)r->cells[i]) i++;
        if (i < r->reads) {
            b = (branch){offset, {i, m[r->cells[i] >> 16]}};
            continue;
        }
        if (r->jumps >= (uint32_t)left) return NULL; /* the turn is about to be given up */
        const uint32_t all = r->reads + r->writes;
        for (; i < all; i++) m[r->cells[i] >> 16] = (byte)r->cells[i];
        for (i = 0; k->depth && i < all; i++) k->log[k->logged++ % LOG_SIZE] = r->cells[i];
        book(k, operands[0], (int64_t)r->jumps * COST_OF_JUMP - cost - all);
        return r;
    }
    book(k, operands[0], -cost - i - COST_OF_RECORD);
    if (k->depth < MOST_OPEN) k->open[k->depth++] = (open_call){b, k->logged, left, frame, operands[0]};
    return NULL;
}

/* Keep the innermost open call, which returns now. Memory from `dynamic` on never changes. */
static void memo_return(memo *k, const byte *m, word dynamic, word result, int left) {
    const open_call *call = &k->open[--k->depth];
    const uint64_t length = k->logged - call->start;
    const uint32_t head = sizeof(record) / sizeof(uint32_t);
    book(k, call->routine, -(int64_t)length * COST_OF_ACCESS);
    if (length > LOG_SIZE || k->used + head + length > ARENA_SIZE) return;
    if (k->records >= MEMO_SLOTS / 4 * 3) return;
    if (!(k->stamp += 2)) {
        memset(k->seen, 0, sizeof k->seen);
        k->stamp = 2;
    }
    record *r = (record *)(k->arena + k->used);
    const uint32_t stamp = k->stamp;
    uint32_t reads = 0, writes = 0;
    for (uint64_t i = call->start; i < call->start + length; i++) {
        const cell c = k->log[i % LOG_SIZE];
        const word address = (word)(c >> 16);
        if (c & WRITTEN) {
            if (k->seen[address] != stamp + 1) k->written[writes++] = address;
            k->seen[address] = stamp + 1;
        } else if (k->seen[address] < stamp && address < dynamic) {
            r->cells[reads++] = c;
            k->seen[address] = stamp;
        }
    }
    for (uint32_t i = 0; i < writes; i++)
        r->cells[reads + i] = (cell)k->written[i] << 16 | WRITTEN | m[k->written[i]];
    /* A lookup does not compare again what it has compared in the parent. */
    if (call->from.parent >= FIRST_RECORD) {
        const record *parent = (const record *)(k->arena + call->from.parent);
        const uint32_t shared = call->from.key[0];
        if (reads <= shared || memcmp(parent->cells, r->cells, shared * sizeof(cell))) return;
    }
    *r = (record){call->from, (uint32_t)(call->left - left), reads, writes, result};
    *slot_of(k, call->from) = k->used;
    k->used += head + reads + writes;
    k->records++;
}

/* Give up the open calls: they need the interpreter. */
static void memo_abandon(memo *k) {
    while (k->depth) {
        const open_call *call = &k->open[--k->depth];
        book(k, call->routine, -(int64_t)(k->logged - call->start) - COST_OF_RECORD);
    }
}
