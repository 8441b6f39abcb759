/*
 * The return of members that have lost data. ../raft-additions.md describes the rules and the assumptions.
 *
 * Entries are numbered in the order of their creation, and a log is a set of entries. An exchange of two members is one step,
 * but its result stays with the receiver, so a vote, an acknowledgement and an offer can all outlive their sender's disk.
 *
 * Five voters have grown from the members 0 to 2 before entry 0, which member 2 has missed. An empty log knows only those three.
 *
 * Bounds: VOTERS, TERMS, ENTRIES and LOSSES. WITHOUT names the rule to remove.
 */

#define NOTHING      0
#define SILENCE      1
#define COMMIT       2
#define FRESH        3
#define PROMISE      4
#define NO_CAMPAIGN  5
#define TERM         6
#define RETIRE       7
#define RETIRE_EARLY 8
#define ALL_EMPTY    9
/* Without this rule, rolled-back members follow a leader that has never stepped down, if all voters answer. */
#define NO_SHORTCUT  10
#define HAS(rule)    (WITHOUT != rule)

#define BIT(n)        (1 << (n))
#define ALL           (BIT(VOTERS) - 1)
#define QUORUM(set)   (2 * (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1)) > VOTERS)
#define WINS(m)       (last[m] -> QUORUM(votes[m]) : (votes[m] & 1) + (votes[m] >> 1 & 1) + (votes[m] >> 2 & 1) >= 2)
#define MAX(a, b)     ((a) > (b) -> (a) : (b))
/* A position is 8 * term + entry, or 0 for an empty log. */
#define TERM_AT(at)   ((at) / 8)
#define LOG(at)       ((at) -> prefix[(at) % 8] : 0)
#define REACH(m)      MAX(last[m], promised[m])
#define IS_ABSENT(m)  (absent & BIT(m))
#define TAKES_PART(m) (!IS_ABSENT(m) || !HAS(SILENCE))
/* The returns that member m knows of. A directory is named by the entry of its return, and later entries retire it. */
#define KNOWN(m)      (LOG(last[m]) & (HAS(RETIRE_EARLY) -> 255 : applied[m]))
#define COUNTS(m, p)  (!HAS(RETIRE) || !((KNOWN(m) & returns[p]) >> (directory[p] + 1)))

/* On a member's disk. `applied` matters only without RETIRE_EARLY. */
byte term[VOTERS], last[VOTERS], promised[VOTERS], directory[VOTERS], applied[VOTERS], absent;
bool voted[VOTERS];
/* In its memory. `offer` is the entry that a leader has appended for its absence. */
byte votes[VOTERS], offer[VOTERS];
bool leads[VOTERS];
/* The volume that the last loss has unmounted. Its member is VOTERS if there is none. */
byte shelf_member = VOTERS, shelf_term, shelf_last, shelf_promised, shelf_directory;
bool shelf_voted;
/* Each entry's position, the log that ends with it, its acknowledgements, and the term that has committed it. */
byte position[ENTRIES], prefix[ENTRIES], acks[ENTRIES], committed_in[ENTRIES];
/* The entries that are returns of each member. */
byte returns[VOTERS];
byte entries = 1, committed = 1, losses, empty_disks;
hidden byte e, f;

inline enter(m, new_term) {
    if
    :: new_term > term[m] -> term[m] = new_term; voted[m] = false; leads[m] = false; votes[m] = 0
    :: else
    fi
}

inline append(m) {
    prefix[entries] = LOG(last[m]) | BIT(entries);
    position[entries] = 8 * term[m] + entries;
    acks[entries] = BIT(m);
    last[m] = position[entries];
    entries++
}

inline restart(m) {
    leads[m] = false; votes[m] = 0; applied[m] = 0;
    offer[m] = (HAS(FRESH) -> 0 : offer[m])
}

inline lose(m, kept) {
    if
    :: !IS_ABSENT(m) ->
        shelf_member = m; shelf_term = term[m]; shelf_last = last[m]; shelf_promised = promised[m];
        shelf_directory = directory[m]; shelf_voted = voted[m]
    :: else
    fi;
    empty_disks = empty_disks | (kept -> 0 : BIT(m));
    last[m] = kept; term[m] = TERM_AT(kept); promised[m] = 0; voted[m] = false;
    restart(m);
    absent = absent | BIT(m);
    losses++
}

/* Nothing tells the member that it has returned with another volume. */
inline mount_again(m) {
    term[m] = shelf_term; last[m] = shelf_last; promised[m] = shelf_promised; directory[m] = shelf_directory; voted[m] = shelf_voted;
    shelf_member = VOTERS; shelf_term = 0; shelf_last = 0; shelf_promised = 0; shelf_directory = 0; shelf_voted = false;
    restart(m);
    absent = absent & ~BIT(m); empty_disks = empty_disks & ~BIT(m)
}

inline come_back(m, at, in_term) {
    promised[m] = (HAS(PROMISE) -> at : 0);
    e = (HAS(TERM) -> in_term : 0);
    enter(m, e);
    offer[m] = (HAS(FRESH) -> 0 : offer[m]);
    absent = absent & ~BIT(m); empty_disks = empty_disks & ~BIT(m)
}

inline count_votes(m) {
    if
    :: WINS(m) ->
        /* No other leader of this term runs, and the new leader has all that earlier terms have committed. */
        for (e : 0 .. VOTERS - 1) { assert(!leads[e] || term[e] != term[m]) };
        for (e : 0 .. entries - 1) { assert(!committed_in[e] || committed_in[e] > term[m] || (LOG(last[m]) & BIT(e))) };
        leads[m] = true; votes[m] = 0
    :: else
    fi
}

inline count_ack(m, p) {
    for (e : 0 .. entries - 1) {
        if
        :: (LOG(last[p]) & BIT(e)) && TERM_AT(position[e]) == term[m] && acks[e] != ALL ->
            acks[e] = acks[e] | BIT(p);
            if
            :: QUORUM(acks[e]) ->
                /* All committed entries form one log. */
                assert((prefix[e] & committed) == committed || (prefix[e] & committed) == prefix[e]);
                for (f : 0 .. e) {
                    committed_in[f] = (!committed_in[f] && (prefix[e] & BIT(f)) -> term[m] : committed_in[f])
                };
                committed = committed | prefix[e]; acks[e] = ALL;
                applied[m] = (HAS(RETIRE_EARLY) -> 0 : prefix[e])
            :: else
            fi
        :: else
        fi
    };
    skip
}

/* p takes the log of its leader m, up to an entry of that leader. */
#define TAKE(p, entry) \
    :: d_step { p != m && leads[m] && TERM_AT(position[entry]) == term[m] && (LOG(last[m]) & ~LOG(last[p]) & BIT(entry)) \
            && TAKES_PART(p) && term[p] <= term[m] -> \
        enter(p, term[m]); votes[p] = 0; last[p] = position[entry]; empty_disks = empty_disks & ~BIT(p); \
        promised[p] = (promised[p] > last[p] -> promised[p] : 0); \
        if :: COUNTS(m, p) -> count_ack(m, p) :: else fi }

/* The steps of member m with its peer p. */
#define WITH(p) \
    /* p votes for m. */ \
    :: d_step { p != m && votes[m] && !(votes[m] & BIT(p)) && TAKES_PART(p) && last[m] >= REACH(p) && COUNTS(p, m) && COUNTS(m, p) \
            && (term[p] < term[m] || term[p] == term[m] && !voted[p]) -> \
        enter(p, term[m]); voted[p] = true; votes[m] = votes[m] | BIT(p); count_votes(m) } \
    TAKE(p, 0) TAKE(p, 1) TAKE(p, 2) TAKE(p, ENTRIES - 1) \
    /* The leader p appends the return of m. A late question may arrive after the earlier volume is back. */ \
    :: d_step { p != m && (IS_ABSENT(m) || losses && shelf_member == VOTERS) && leads[p] && entries < ENTRIES \
            && TERM_AT(offer[m]) != term[p] -> \
        returns[m] = returns[m] | BIT(entries); append(p); offer[m] = (IS_ABSENT(m) -> last[p] : offer[m]) } \
    /* All voters have a log, and none has a later term or a longer log than the leader p. */ \
    :: d_step { !HAS(NO_SHORTCUT) && IS_ABSENT(m) && leads[p] && !empty_disks && BELOW(0, p) && BELOW(1, p) && BELOW(2, p) -> \
        come_back(m, last[p], term[p]) }

#define BELOW(m, p) (term[m] <= term[p] && REACH(m) <= last[p])

#define ROLL_BACK_TO(entry) :: d_step { losses < LOSSES && (LOG(last[m]) & BIT(entry)) -> lose(m, position[entry]) }

proctype member(byte m) {
end:
    do
    :: d_step { leads[m] && entries < ENTRIES -> append(m) }
    :: d_step { !leads[m] && TAKES_PART(m) && term[m] < TERMS && (last[m] >= promised[m] || !HAS(NO_CAMPAIGN)) ->
        term[m]++; voted[m] = true; votes[m] = BIT(m) }
    WITH(0) WITH(1) WITH(2)
#if VOTERS == 5
    WITH(3) WITH(4)
#endif
    :: d_step { losses < LOSSES -> lose(m, 0) }
    ROLL_BACK_TO(0) ROLL_BACK_TO(1) ROLL_BACK_TO(2)
    :: d_step { shelf_member == m && HAS(NO_SHORTCUT) -> mount_again(m) }
    /* The other voters have committed the return. The member that says so has at least the term of that commit. */
    :: d_step { IS_ABSENT(m) && offer[m] && (committed_in[offer[m] % 8] || !HAS(COMMIT)) ->
        directory[m] = offer[m] % 8; f = MAX(committed_in[offer[m] % 8], TERM_AT(offer[m])); come_back(m, offer[m], f) }
    /* If all disks are empty, another history begins, and the search with it. A quorum of empty disks is not enough. */
    :: d_step { !HAS(ALL_EMPTY) && IS_ABSENT(m) && !REACH(m) && QUORUM(empty_disks) && empty_disks != ALL ->
        absent = absent & ~BIT(m) }
    od
}

/* Member 0 leads term 1, and has committed its first entry. */
init {
    byte m;
    atomic {
        position[0] = 8; prefix[0] = 1; acks[0] = ALL; committed_in[0] = 1; leads[0] = true;
        for (m : 0 .. VOTERS - 1) { term[m] = 1; last[m] = (VOTERS == 5 && m == 2 -> 0 : 8); voted[m] = true; run member(m) }
    }
}
