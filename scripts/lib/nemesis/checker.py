"""Finds the anomalies in a history: results that no single, sequential server could have given.

Each key is checked by itself. A refused operation must not have run. An operation with an unknown outcome may run at any time after
its start, once at most. Clients write unique values, which makes a search through all possible orders unnecessary.

An expiry time is a fixed Unix time. The owner of the key computes it from its clock, and only the clock of an owner reaches it.
A wrong clock therefore excuses an early or late expiry only for the keys of its node, and only by as much as it is wrong.
"""
import bisect
import collections
import itertools
import math

from .conditions import Conditions
from .history import EXPECTED_CODES, OK, REFUSED, UNKNOWN, error_code

ACCOUNTS = 4
# A node may run a command with a time that it has read slightly earlier.
EXPIRY_SLACK_S = 0.06
# These anomalies fail a run, but are not wrong results.
INCONCLUSIVE = UNEXPECTED_ERROR, NO_FINAL_READ = "unexpected error", "no final read"

# `evidence` is a list of operations and texts.
Anomaly = collections.namedtuple("Anomaly", "name key evidence")


def check(history, conditions=None):
    """Returns the anomalies of a history, which is a list of operations. Without `conditions`, no node is full and no clock is wrong."""
    conditions = conditions or Conditions()
    expected_codes = EXPECTED_CODES if conditions.policy else EXPECTED_CODES - {"OOM"}
    by_key = collections.defaultdict(list)
    anomalies = []
    for operation in history:
        by_key[operation.workload, operation.key].append(operation)
        if operation.error and error_code(operation.error) not in expected_codes:
            anomalies.append(Anomaly(UNEXPECTED_ERROR, operation.key, [operation]))
    for (workload, key), operations in by_key.items():
        if select(operations, "final"):
            findings = CHECKERS[workload](operations, conditions.of_key(workload, key))
            anomalies += [Anomaly(f"{workload}: {name}", key, evidence) for name, *evidence in findings]
        else:
            anomalies.append(Anomaly(NO_FINAL_READ, key, operations[-1:]))
    return anomalies


def select(operations, *kinds, outcomes=(OK,)):
    """Returns the operations of some kinds and outcomes."""
    return [operation for operation in operations if operation.kind in kinds and operation.outcome in outcomes]


def inversions(ranked):
    """Yields each operation that has a lower rank than an operation that had ended before its start, with that earlier operation.

    `ranked` has pairs of an operation and its rank, which is its position in the order in which the server has run them.
    """
    by_end = sorted(ranked, key=lambda pair: pair[0].latest_effect)
    ends = [operation.latest_effect for operation, _ in by_end]
    highest_so_far = list(itertools.accumulate(by_end, lambda highest, pair: pair if pair[1] > highest[1] else highest))
    for operation, rank in ranked:
        ended_before = bisect.bisect_left(ends, operation.start)
        if ended_before:
            earlier, earlier_rank = highest_so_far[ended_before - 1]
            if rank < earlier_rank:
                yield earlier, operation


def check_real_time(writes, reads):
    """Checks that no operation works on an older version of a key than an operation that had ended before.

    `writes` and `reads` have pairs of an operation and the number of the version that it has created or seen.
    """
    # The reads of a version come after the write that has created it.
    ranked = [(write, (version, 0)) for write, version in writes] + [(read, (version, 1)) for read, version in reads]
    for earlier, later in inversions(ranked):
        yield "stale read" if later.kind in ("read", "final") else "write out of order", earlier, later


def check_origins(values, writes):
    """Checks that each of some values comes from one run of a write that was not refused."""
    by_value = {write.value: write for write in writes}
    for value, count in collections.Counter(values).items():
        if value not in by_value:
            yield "value was never written", value
        elif by_value[value].outcome == REFUSED:
            yield "refused write has run", by_value[value]
        elif count > 1:
            yield "duplicate", by_value[value], f"the value appears {count} times"


def all_writes(operations):
    return select(operations, "write", outcomes=(OK, REFUSED, UNKNOWN))


def check_append(operations, _conditions):
    """Checks a list. "write" appends its value and returns the new length. "read" and "final" return the list."""
    yield from check_list(operations, select(operations, "final")[0].result)


def check_list(operations, final):
    """Checks the appends and reads of a list against its final content."""
    yield from check_origins(final, all_writes(operations))
    positions = {}
    for position, value in enumerate(final, 1):
        positions.setdefault(value, position)
    previous_in_pipeline = {}
    for write in select(operations, "write"):
        if write.value not in positions:
            yield "lost write", write
        elif positions[write.value] != write.result:
            yield "wrong position", write, f"the value ends up at position {positions[write.value]}"
        if write.pipeline:
            previous = previous_in_pipeline.get(write.pipeline)
            if previous and previous.result >= write.result:
                yield "pipeline out of order", previous, write
            previous_in_pipeline[write.pipeline] = write
    reads = select(operations, "read")
    for read in reads:
        if read.result != final[:len(read.result)]:
            yield "read is not a prefix of the final list", read
    applied = [write for write in select(operations, "write", outcomes=(OK, UNKNOWN)) if write.value in positions]
    yield from check_real_time([(write, positions[write.value]) for write in applied], [(read, len(read.result)) for read in reads])


def check_transfer(operations, _conditions):
    """Checks accounts with a ledger.

    "write" moves an amount and appends its value "id,source,target,amount" to the ledger. It returns the length of the ledger.
    "balances" returns the balances. "final" returns the ledger and the balances.
    """
    final = select(operations, "final")[0]
    ledger, balances = final.result
    yield from check_list(operations, ledger)
    expected = [0] * ACCOUNTS
    for entry in ledger:
        _, source, target, amount = map(int, entry.split(","))
        expected[source] -= amount
        expected[target] += amount
    if balances != expected:
        yield "balances differ from the ledger", final, f"the ledger gives {expected}"
    for read in select(operations, "balances"):
        if sum(read.result) != 0:
            yield "half a transfer was read", read


def check_counter(operations, _conditions):
    """Checks a counter. "write" adds 1 and returns the new count. "read" and "final" return the count."""
    increments = select(operations, "write")
    reads = select(operations, "read", "final")
    first_with_result = {}
    for increment in increments:
        if first_with_result.setdefault(increment.result, increment) is not increment:
            yield "same count returned twice", first_with_result[increment.result], increment
    starts = sorted(increment.start for increment in select(operations, "write", outcomes=(OK, UNKNOWN)))
    for operation in increments + reads:
        possible = bisect.bisect_right(starts, operation.end)
        if operation.result > possible:
            yield "count too high", operation, f"only {possible} increments can have run"
            # Most later counts are too high for the same reason.
            break
    yield from check_real_time([(write, write.result) for write in increments], [(read, read.result) for read in reads])


def check_register(operations, conditions):
    """Checks a string. "write" sets its value. "read" and "final" return the value, or None before the first write.

    A write and the reads of its value form a group, and no other write may run within a group. The history is linearizable
    unless two groups each have to precede the other (Gibbons and Korach, "Testing shared memories", 1997).
    An evictable key may be missing at any time, but its value must not return afterwards.
    """
    reads = select(operations, "read", "final")
    yield from check_origins({read.result for read in reads} - {None}, all_writes(operations))
    groups = {write.value: [write] for write in select(operations, "write", outcomes=(OK, UNKNOWN))}
    for read in reads:
        if read.result in groups:
            write = groups[read.result][0]
            if read.end < write.start:
                yield "read before its write", read, write
            groups[read.result].append(read)
    # The operation of each group that ends first, and the one that starts last.
    bounds = [(min(group, key=lambda it: it.latest_effect), max(group, key=lambda it: it.start)) for group in groups.values()]
    for (one_first, one_last), (other_first, other_last) in itertools.combinations(bounds, 2):
        if one_first.latest_effect < other_last.start and other_first.latest_effect < one_last.start:
            evidence = dict.fromkeys([one_first, one_last, other_first, other_last])
            yield "older value after a newer one", *sorted(evidence, key=lambda it: it.start)
    if conditions.is_evictable:
        for miss, (first, last) in itertools.product([read for read in reads if read.result is None], bounds):
            if first.latest_effect < miss.start and miss.end < last.start:
                yield "evicted value came back", first, miss, last
        return
    first_with_value = min((first for first, _ in bounds), key=lambda it: it.latest_effect, default=None)
    for read in reads:
        if read.result is None and first_with_value and first_with_value.latest_effect < read.start:
            yield "lost write", first_with_value, read


def check_queue(operations, _conditions):
    """Checks a queue. "write" pushes its value. "pop" returns a value, or None after its timeout. "final" returns the rest."""
    final = select(operations, "final")[0]
    pops = [pop for pop in select(operations, "pop") if pop.result is not None]
    yield from check_origins([pop.result for pop in pops] + final.result, all_writes(operations))
    # The operation that has delivered each value.
    deliveries = {**dict.fromkeys(final.result, final), **{pop.result: pop for pop in pops}}
    pushes = select(operations, "write")
    missing = [push for push in pushes if push.value not in deliveries]
    unknown_pops = select(operations, "pop", outcomes=(UNKNOWN,))
    if len(missing) > len(unknown_pops):
        yield "lost element", f"{len(missing)} are missing, and {len(unknown_pops)} pops have an unknown outcome", *missing[:3]
    delivered = [(push, deliveries[push.value]) for push in pushes if push.value in deliveries]
    for (one, one_delivery), (other, other_delivery) in itertools.permutations(delivered, 2):
        if one_delivery is final and other_delivery is final:
            is_other_first = final.result.index(other.value) < final.result.index(one.value)
        else:
            is_other_first = other_delivery.end < one_delivery.start
        if one.end < other.start and is_other_first:
            yield "element overtaken", one, other, other_delivery, one_delivery
    for pop in select(operations, "pop"):
        if pop.result is None:
            for push, delivery in delivered:
                if push.end < pop.start and pop.end < delivery.start:
                    yield "empty pop of a queue with elements", push, pop, delivery
                    break


def check_lock(operations, conditions):
    """Checks a lock that is never released. "acquire" asks for it for `value` seconds, and returns whether it was granted."""
    def can_precede(first, second):
        earliest_deadline = conditions.lowest_clock(first.start, first.end) + first.value - EXPIRY_SLACK_S
        return first.start < second.end and earliest_deadline < conditions.highest_clock(first.start, second.end)

    grants = [acquire for acquire in select(operations, "acquire") if acquire.result]
    for one, other in itertools.combinations(grants, 2):
        if not can_precede(one, other) and not can_precede(other, one):
            yield "held twice", one, other


def check_expiry(operations, conditions):
    """Checks a key that is written once. "write" sets it for `value` seconds. "read" and "final" return whether it exists."""
    reads = select(operations, "read", "final")
    hits = [read for read in reads if read.result]
    writes = select(operations, "write", outcomes=(OK, UNKNOWN))
    if not writes:
        if hits:
            yield "key exists without a write", *all_writes(operations), hits[0]
        return
    write = writes[0]
    first_sighting = min([write.latest_effect, *(hit.end for hit in hits)])
    earliest_deadline, latest_deadline = deadline_range(write, first_sighting, conditions)
    misses = [read for read in reads if not read.result and read.start > first_sighting]
    for miss in misses:
        if not conditions.is_evictable and conditions.highest_clock(write.start, miss.end) < earliest_deadline:
            yield "expired early", write, miss
    # An expired key that is not yet removed exists again if the owner's clock goes back.
    clock_at_miss, first_miss = min(((conditions.highest_clock(miss.start, miss.end), miss) for miss in misses),
                                    key=lambda pair: pair[0], default=(math.inf, None))
    for hit in hits:
        clock_at_hit = conditions.lowest_clock(hit.start, hit.end)
        if clock_at_hit > clock_at_miss:
            yield "expired key came back", write, first_miss, hit
        elif clock_at_hit > latest_deadline:
            yield "expired late", write, hit


def deadline_range(write, written_by, conditions):
    """Returns the earliest and the latest expiry time that a write can have set, if it has run before the time `written_by`."""
    return (conditions.lowest_clock(write.start, written_by) + write.value - EXPIRY_SLACK_S,
            conditions.highest_clock(write.start, written_by) + write.value + EXPIRY_SLACK_S)


def check_deadline(operations, conditions):
    """Checks a key like `check_expiry`, except that "read" and "final" return its expiry time, or None if it does not exist."""
    yield from check_expiry(operations, conditions)
    hits = sorted((read for read in select(operations, "read", "final") if read.result), key=lambda hit: hit.end)
    writes = select(operations, "write", outcomes=(OK, UNKNOWN))
    if not hits or not writes:
        return
    earliest_deadline, latest_deadline = deadline_range(writes[0], min(writes[0].latest_effect, hits[0].end), conditions)
    if not earliest_deadline <= hits[0].result <= latest_deadline:
        yield "wrong expiry time", writes[0], hits[0]
    for earlier, later in itertools.pairwise(hits):
        if earlier.result != later.result:
            yield "expiry time has changed", writes[0], earlier, later


# Each function takes the operations on one key, and its `KeyConditions`. For each anomaly it yields a tuple of the name and the evidence.
CHECKERS = {
    "append": check_append,
    "transfer": check_transfer,
    "counter": check_counter,
    "register": check_register,
    "cache": check_register,
    "queue": check_queue,
    "lock": check_lock,
    "expiry": check_expiry,
    "deadline": check_deadline,
}
# The workloads whose checks allow for eviction. The others use only keys that cannot be evicted.
EVICTION_TOLERANT = {"register", "cache", "expiry", "deadline"}
