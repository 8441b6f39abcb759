/*
 * The return of members that have lost data. ../return.md describes the rules and the assumptions.
 *
 * Entries are numbered in the order of their creation, and a log is a set of entries. An exchange of two members is one step,
 * but its result stays with the receiver, so a vote, an acknowledgement and an offer can all outlive their sender's disk.
 *
 * Bounds: VOTERS, TERMS, ENTRIES and LOSSES. WITHOUT names the rule to remove.
 */

#define NOTHING   0
#define SILENCE   1
#define COMMIT    2
#define FRESH     3
#define PROMISE   4
#define PATIENCE  5
#define TERM      6
#define EVERYONE  7
#define LEADER    8
#define NO_WIPED  9
#define ALL_EMPTY 10
/* This one is an assumption: two members are not both rolled back across an election. */
#define ONE_TERM  11
#define HAS(rule) (WITHOUT != rule)

#define BIT(n)        (1 << (n))
#define ALL           (BIT(VOTERS) - 1)
#define QUORUM(set)   (2 * (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1)) > VOTERS)
#define MAX(a, b)     ((a) > (b) -> (a) : (b))
/* A position is 8 * term + entry, or 0 for an empty log. */
#define TERM_AT(at)   ((at) / 8)
#define LOG(at)       ((at) -> prefix[(at) % 8] : 0)
#define REACH(m)      MAX(last[m], promised[m])
#define IS_LOST(m)    (lost & BIT(m))
#define TAKES_PART(m) (!IS_LOST(m) || !HAS(SILENCE))

/* On a member's disk. */
byte term[VOTERS], last[VOTERS], promised[VOTERS], lost;
bool voted[VOTERS];
/* In its memory. `has_led` says that its log ends in a term which this process has led. */
byte votes[VOTERS];
bool leads[VOTERS], has_led[VOTERS];
/* What a returning member has heard. */
byte offer[VOTERS], heard[VOTERS], best[VOTERS], top_term[VOTERS];
bool best_has_led[VOTERS];
/* Each entry's position, the log that ends with it, and its acknowledgements. */
byte position[ENTRIES], prefix[ENTRIES], acks[ENTRIES];
byte entries = 1, committed = 1, losses, empty_disks;
/* The members that have lost all entries of their last term, and have not returned. */
byte far_back;
hidden byte e;

inline enter(m, new_term) {
    if
    :: new_term > term[m] -> term[m] = new_term; voted[m] = false; leads[m] = false; votes[m] = 0
    :: else
    fi
}

inline forget_answers(m) {
    heard[m] = 0; best[m] = 0; top_term[m] = 0; best_has_led[m] = false
}

inline append(m) {
    prefix[entries] = LOG(last[m]) | BIT(entries);
    position[entries] = 8 * term[m] + entries;
    acks[entries] = BIT(m);
    last[m] = position[entries];
    has_led[m] = true;
    empty_disks = empty_disks & ~BIT(m);
    entries++
}

inline lose(m, kept) {
    far_back = far_back | (kept && TERM_AT(kept) < TERM_AT(REACH(m)) -> BIT(m) : 0);
    empty_disks = empty_disks | (kept -> 0 : BIT(m));
    last[m] = kept; term[m] = TERM_AT(kept); promised[m] = 0; voted[m] = false;
    leads[m] = false; has_led[m] = false; votes[m] = 0;
    offer[m] = (HAS(FRESH) -> 0 : offer[m]);
    forget_answers(m);
    lost = lost | BIT(m);
    losses++
}

inline come_back(m, at, seen_term) {
    promised[m] = (HAS(PROMISE) -> at : 0);
    e = (HAS(TERM) -> seen_term + 1 : 0);
    enter(m, e);
    offer[m] = (HAS(FRESH) -> 0 : offer[m]);
    forget_answers(m);
    lost = lost & ~BIT(m); far_back = far_back & ~BIT(m); empty_disks = empty_disks & ~BIT(m)
}

/* The steps of member m with its peer p. */
#define WITH(p) \
    /* p votes for m. */ \
    :: d_step { p != m && votes[m] && !(votes[m] & BIT(p)) && TAKES_PART(p) && last[m] >= REACH(p) \
            && (term[p] < term[m] || term[p] == term[m] && !voted[p]) -> \
        enter(p, term[m]); voted[p] = true; votes[m] = votes[m] | BIT(p); count_votes(m) } \
    /* p takes the log of its leader m. */ \
    :: d_step { p != m && leads[m] && has_led[m] && TAKES_PART(p) && term[p] <= term[m] && last[p] != last[m] -> \
        enter(p, term[m]); votes[p] = 0; has_led[p] = false; last[p] = last[m]; empty_disks = empty_disks & ~BIT(p); \
        promised[p] = (promised[p] > last[p] -> promised[p] : 0); count_ack(m, p) } \
    /* The leader p appends the return of m. */ \
    :: d_step { p != m && IS_LOST(m) && leads[p] && entries < ENTRIES && TERM_AT(offer[m]) != term[p] -> \
        append(p); offer[m] = last[p] } \
    /* p tells m its term and the end of its log. */ \
    :: d_step { IS_LOST(m) && p != m && !(heard[m] & BIT(p)) && (REACH(p) && REACH(m) || !HAS(NO_WIPED)) -> \
        best_has_led[m] = (REACH(p) >= best[m] && has_led[p]) || (REACH(p) <= best[m] && best_has_led[m]); \
        best[m] = MAX(best[m], REACH(p)); top_term[m] = MAX(top_term[m], term[p]); heard[m] = heard[m] | BIT(p) }

#define ROLL_BACK_TO(entry) \
    :: d_step { losses < LOSSES && (LOG(last[m]) & BIT(entry)) \
            && (TERM_AT(position[entry]) == TERM_AT(REACH(m)) || !(far_back & ~BIT(m)) || !HAS(ONE_TERM)) -> \
        lose(m, position[entry]) }

inline count_votes(m) {
    if
    :: QUORUM(votes[m]) ->
        /* No other leader of this term runs, or has committed an entry. */
        for (e : 0 .. entries - 1) { assert(TERM_AT(position[e]) != term[m] || !(committed & BIT(e))) };
        for (e : 0 .. VOTERS - 1) { assert(!leads[e] || term[e] != term[m]) };
        leads[m] = true; has_led[m] = false; votes[m] = 0
    :: else
    fi
}

inline count_ack(m, p) {
    for (e : 0 .. entries - 1) {
        if
        :: (LOG(last[m]) & BIT(e)) && TERM_AT(position[e]) == term[m] && acks[e] != ALL ->
            acks[e] = acks[e] | BIT(p);
            if
            :: QUORUM(acks[e]) ->
                /* All committed entries form one log. */
                assert((prefix[e] & committed) == committed || (prefix[e] & committed) == prefix[e]);
                committed = committed | prefix[e]; acks[e] = ALL
            :: else
            fi
        :: else
        fi
    };
    skip
}

proctype member(byte m) {
end:
    do
    :: d_step { leads[m] && entries < ENTRIES -> append(m) }
    :: d_step { !leads[m] && TAKES_PART(m) && term[m] < TERMS && (last[m] >= promised[m] || !HAS(PATIENCE)) ->
        term[m]++; voted[m] = true; votes[m] = BIT(m) }
    WITH(0) WITH(1) WITH(2)
#if VOTERS == 5
    WITH(3) WITH(4)
#endif
    :: d_step { losses < LOSSES -> lose(m, 0) }
    ROLL_BACK_TO(0) ROLL_BACK_TO(1) ROLL_BACK_TO(2)
    /* The other voters have committed the return. */
    :: d_step { IS_LOST(m) && offer[m] && (acks[offer[m] % 8] == ALL || !HAS(COMMIT)) ->
        come_back(m, offer[m], TERM_AT(offer[m])) }
    /* All voters have answered, and the best log is that of its leader. */
    :: d_step { IS_LOST(m) && (HAS(EVERYONE) -> (heard[m] | BIT(m)) == ALL : QUORUM(heard[m] | BIT(m))) &&
            best[m] >= REACH(m) && (best_has_led[m] || !HAS(LEADER)) ->
        come_back(m, best[m], top_term[m]) }
    /* If all disks are empty, another history begins, and the search with it. A quorum of empty disks is not enough. */
    :: d_step { !HAS(ALL_EMPTY) && IS_LOST(m) && !REACH(m) && QUORUM(empty_disks) && empty_disks != ALL ->
        lost = lost & ~BIT(m) }
    od
}

/* Member 0 leads term 1, and all members have its first entry. */
init {
    byte m;
    atomic {
        position[0] = 8; prefix[0] = 1; acks[0] = ALL; leads[0] = true; has_led[0] = true;
        for (m : 0 .. VOTERS - 1) { term[m] = 1; last[m] = 8; voted[m] = true; run member(m) }
    }
}
