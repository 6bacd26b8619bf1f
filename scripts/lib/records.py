"""Values like those of a real cache: orders of a shop as JSON. They shrink about threefold with a trained dictionary."""
import functools
import json
import random

# The orders together are far larger than a dictionary, so repeating them does not help compression.
DISTINCT_ORDERS = 8000
SYLLABLES = [consonant + vowel for consonant in "bdfgklmnprstvz" for vowel in "aeiou"]


def record(number):
    """Returns a value of about 1 KB. It depends only on `number`, and no other number has the same value."""
    return b'{"id": %d, "order": %s}' % (number, _orders()[number % DISTINCT_ORDERS])


@functools.cache
def _orders():
    draw = random.Random(1)
    words = ["".join(draw.choices(SYLLABLES, k=draw.randint(2, 4))) for _ in range(2000)]

    def text(count):
        return " ".join(draw.choices(words, k=count))

    def item():
        return {"sku": f"{draw.getrandbits(32):08X}", "title": text(draw.randint(2, 6)), "quantity": draw.randint(1, 5),
                "price_cents": draw.randrange(100, 50_000), "in_stock": draw.random() < 0.9}

    def order():
        return {"token": draw.randbytes(16).hex(), "created_at": draw.randrange(1_700_000_000, 1_800_000_000),
                "status": draw.choice(["open", "paid", "shipped", "returned"]),
                "customer": {"name": text(2).title(), "email": f"{text(1)}@{text(1)}.example", "street": text(2).title(),
                             "postcode": draw.randrange(10_000, 100_000)},
                "items": [item() for _ in range(draw.randint(1, 10))], "note": text(draw.randrange(20))}

    return [json.dumps(order()).encode() for _ in range(DISTINCT_ORDERS)]
