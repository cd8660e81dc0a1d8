"""Seeded, awkward tables, and Ibis expressions over them whose values must be those of Ibis's backend for DuckDB."""

import datetime
import decimal
import math
import random

import ibis
import pyarrow as pa
from ibis import _

TEXTS = [
    "",
    " ",
    "a",
    "A b",
    "  pad\t",
    "it's",
    'q"x',
    "back\\slash",
    "50%_",
    "a,b,,c",
    "ünï ÇÖ",
    "日本語",
    "x\r\ny",
    "$x",
]
TIMES = ["1969-12-31 23:59:59.5", "1970-01-01", "2000-02-29 12:00:00.123456", "2021-01-03 23:59", "2024-12-30 01:02:03"]
VALUES = {
    "i": (pa.int64(), [0, 1, -1, 2, 3, 7, -7, 100, -250, 10**6]),
    "j": (pa.int32(), [0, 1, -1, 2, -3, 5]),
    "small": (pa.int8(), [0, 1, -5, 11]),
    "u": (pa.uint32(), [0, 1, 4_000_000_000]),
    "x": (pa.float64(), [0.0, 0.5, 1.5, 2.5, -2.5, -0.125, 2**-20, 123456.75, 3.0]),
    "odd": (pa.float64(), [math.nan, math.inf, -math.inf, 0.0, 1.0, -1.0]),
    "price": (pa.decimal128(9, 2), [decimal.Decimal(text) for text in ("0", "0.5", "2.5", "-1.25", "9999.99")]),
    "s": (pa.string(), TEXTS),
    'Odd "Name".1': (pa.string(), ["a", "b", "c"]),
    "digits": (pa.string(), ["1", "-20", "007", "x", ""]),
    "g": (pa.string(), ["red", "green", "blue"]),
    "p": (pa.bool_(), [True, False]),
    "q": (pa.bool_(), [True, False]),
    "at": (pa.timestamp("us"), [datetime.datetime.fromisoformat(text) for text in TIMES]),
    "utc": (pa.timestamp("us", "UTC"), [datetime.datetime.fromisoformat(text) for text in TIMES]),
    "day": (pa.date32(), [datetime.date.fromisoformat(text[:10]) for text in [*TIMES, "2023-01-31"]]),
    "numbers": (pa.list_(pa.int64()), [[], [1], [3, 1, 2], [2, None, 2], [None]]),
    "words": (pa.list_(pa.string()), [[], ["a"], ["b", "a", ""], ["a", None]]),
    "point": (pa.struct({"a": pa.int64(), "b": pa.string()}), [{"a": 1, "b": "x"}, {"a": None, "b": ""}]),
}


def make_rows(seed, count=120):
    generator = random.Random(seed)
    columns = {name: pa.array(generator.choices([*some, None], k=count), kind) for name, (kind, some) in VALUES.items()}
    return pa.table({"id": generator.sample(range(count), count), **columns})


def numbers(t):
    positive = t.x.abs() + 1
    divisor = t.j.nullif(0)
    return [
        *(t.i + t.j, t.i - (t.j - 1), t.i * -t.j, t.i / t.j, t.x / t.j, t.i // divisor, t.x // divisor, t.i % divisor),
        *(t.x % 2, t.j**2, t.x**2, -t.i, t.i - -1, t.small + 100, t.u + 1, t.u / 7, t.u - t.i, t.odd * 0, 1 / t.odd),
        *(t.price * 2, t.price + t.i, t.price / 3, t.price > 0.5, t.price.round(1), t.price * decimal.Decimal("1.5")),
        *(t.x.round(), t.x.round(2), t.i.round(-1), t.x.ceil(), t.x.floor(), t.i.floor(), t.x.sign(), t.i.sign()),
        *(positive.ln(), positive.log(3), positive.log2(), positive.log10(), positive.sqrt(), t.j.exp(), t.x.sin()),
        *(t.x.atan2(t.j), t.x.radians(), t.i.clip(-2, 5), t.x.clip(upper=1), t.odd.isnan(), t.odd.isinf()),
        *(t.odd > 0, t.odd == float("-inf"), t.odd.fill_null(float("nan")), t.odd.isnull(), t.x + 1e-7, t.x * ibis.pi),
        *(t.i & t.j, t.i | 4, t.i ^ t.j, ~t.i, t.i >> 1, t.i.abs() << 2, ibis.least(t.i, t.x), ibis.greatest(t.i, t.j)),
        *(t.x.bucket([0, 1, 3], include_over=True), t.x.cast("int64"), t.price.cast("int64"), t.i.cast("float32")),
        *(t.i.cast("string"), t.p.cast("int8"), t.j.cast("bool"), t.digits.try_cast("int64"), t.i.try_cast("int8")),
        *(t.odd.try_cast("int32"), t.j.cast("decimal(5, 0)"), t.price.cast("float64"), t.digits.try_cast("float64")),
    ]


def conditions(t):
    return [
        *(t.p & t.q, t.p | ~t.q, t.p ^ t.q, (~t.p).isnull(), (~t.p) == t.q, t.p == (t.i > 0), (t.i > 0).notnull()),
        *(t.i.between(0, 3), t.i.between(0, 3) == t.p, t.i.isin([1, 2]), t.i.notin([1, None]), t.i.isin([]) | t.p),
        *(t.i.isin([1, 7]).isnull(), t.i.identical_to(t.j), t.i.identical_to(t.j) & t.p, t.p.ifelse(t.i, t.x)),
        *(ibis.cases((t.i < 0, "low"), (t.i > 5, "high"), else_=t.g), t.g.cases(("red", 1), ("blue", 2))),
        *(t.g.substitute({"red": "r"}), ibis.coalesce(t.i, t.j, -1), t.s.nullif(""), t.p.isnull() == t.q.isnull()),
    ]


def strings(t):
    s = t.s
    return [
        *(s.length(), s.upper(), s.lower(), s.capitalize(), s.reverse(), s.strip(), s.lstrip(), s.rstrip()),
        *(s[1:3], s[:2], s[2:], s[t.j.abs() :], s[3:1], s[0], s.substr(1, 2), s.left(2), s.right(2)),
        *(s + t.g, s.concat("'", "\\", '"', "$x", "\n", "\r"), ibis.literal("-").join([s, t.g]), s.repeat(2)),
        *(s.contains("a"), s.contains("%"), s.startswith(" "), s.endswith("c"), s.find("b"), s.find(",", 2)),
        *(s.like("a%"), s.ilike("a_B"), s.like("%\\%"), s.like(["a", "%'%"]), s.like("a%") == t.p, s == "x\r\ny"),
        *(s.lpad(4, "*"), s.rpad(4, "*"), s.replace("a", "$1"), s.translate("ab", "xy"), s.split(","), s < "a"),
        *(
            s.re_search("^[a-z]+$"),
            s.re_extract("([a-z])([a-z])", 2),
            s.re_extract("[a-z]+", 0),
            s.re_replace("[a,]", "_"),
        ),
        *(s.re_replace(r"(a)(\w)", r"\2\1"), s.re_split(",+"), s.ascii_str(), t.g.levenshtein("greed")),
        *(t.g.find_in_set(["blue", "red"]), s.hexdigest("md5"), s.hexdigest("sha256"), t['Odd "Name".1'].upper()),
    ]


def times(t):
    fields = ["year", "quarter", "month", "day", "day_of_year", "week_of_year", "iso_year"]
    clock = ["hour", "minute", "second", "millisecond", "microsecond", "date", "time"]
    new_year = ibis.timestamp("2021-01-01 00:00:00")
    return [
        *(getattr(column, field)() for column in (t.at, t.day) for field in fields),
        *(getattr(t.at, field)() for field in clock),
        *(t.at.truncate(unit) for unit in ("Y", "Q", "M", "W", "D", "h", "m", "s", "ms")),
        *(t.at.delta(new_year, unit=unit) for unit in ("year", "month", "hour")),
        *(t.day.truncate("M"), t.day.day_of_week.index(), t.at.day_of_week.full_name(), t.day.epoch_seconds()),
        *(t.utc.hour(), t.utc.date(), t.at > new_year, t.day >= datetime.date(2021, 1, 3), t.day < "2000-03-01"),
        *(t.at + ibis.interval(hours=36), t.day + ibis.interval(months=1), t.day - ibis.interval(weeks=2)),
        *(t.at + t.j.as_interval("D"), t.day + t.j.as_interval("M"), t.at - ibis.interval(milliseconds=1500)),
        *(t.day.delta(ibis.date(2021, 1, 1), unit="day"), t.at.strftime("%Y/%m/%d %H:%M"), t.at.bucket(minutes=15)),
        *(t.day.cast("timestamp"), t.at.cast("date"), t.day.cast("string"), t.i.as_timestamp("ms")),
        *(ibis.date(2020, t.j.abs() + 1, 2), ibis.timestamp(2020, 2, 29, t.j.abs(), 0, 59)),
        *(t.day.strftime("%d.%m.%Y").as_date("%d.%m.%Y"), t.at.time() > ibis.time("12:00:00")),
        (t.day - ibis.date("2021-01-01")).cast("int64"),
        t.at - new_year > ibis.interval(seconds=90_000),
    ]


def collections(t):
    # Ibis documents null for `join` of an empty list, but DuckDB gives an empty string.
    a = t.numbers
    return [
        *(a.length(), a[0], a[-1], a[5], a[t.j], a[1:], a[:-1], a[-2:], a[2:1], a.contains(2), a.index(2), a.sort()),
        *(
            a + a,
            a * 2,
            a.remove(2),
            a.unique().sort(),
            a.mins(),
            a.maxs(),
            a.sums(),
            a.means(),
            t.words.concat(["z"]).join("-"),
        ),
        *(a.map(lambda v: v * t.j), a.map(lambda v, at: v + at), a.filter(lambda v: v > 1), a.map(_ > 1).anys()),
        *(ibis.array([t.i, t.j]), ibis.range(t.j), t.point.a, t.point.b, ibis.struct({"k": t.i, "v": t.s})),
        *(ibis.map({"red": 1, "blue": 2}).get(t.g, 0), ibis.literal(["red", "x"]).contains(t.g), a.zip(t.words)),
    ]


def windows(t):
    ordered = ibis.window(group_by="g", order_by="id")
    tied = ibis.window(group_by="g", order_by="j")
    recent = ibis.window(group_by="g", order_by="id", preceding=2, following=0)
    return [
        *(ibis.row_number().over(ordered), ibis.row_number().over(ordered) / 2, ibis.ntile(3).over(ordered)),
        *(function().over(tied) for function in (ibis.rank, ibis.dense_rank, ibis.percent_rank, ibis.cume_dist)),
        *(t.x.lag().over(ordered), t.i.lead(2, 0).over(ordered), t.s.first().over(ordered), t.s.last().over(recent)),
        *(t.i.nth(1).over(ordered), t.x.mean().over(recent), t.i.max().over(recent), t.p.any().over(recent)),
        *(t.i.cumsum(group_by="g", order_by="id"), t.x.sum().over(ordered), t.x.std().over(group_by="g")),
        *(t.x - t.x.mean(), t.i.count().over(ibis.range_window(preceding=1, following=1, order_by="id"))),
        ibis.rank().over(order_by=t.j.desc()),
        ibis.rank().over(order_by=t.j.asc(nulls_first=True)),
    ]


def aggregates(t):
    return [
        *(t.count(), t.count(where=t.p), t.s.count(), t.s.nunique(), t.i.nunique(where=t.p), t.i.sum(), t.p.sum()),
        *(t.i.mean(), t.p.mean(), t.x.sum(where=t.q), t.price.sum(), t.x.std(), t.i.var(how="pop"), t.p.var()),
        *(t.s.min(), t.at.max(), t.p.min(), t.odd.max(), t.odd.sum(), t.p.any(), t.q.all(), t.p.notany(), t.i.bit_or()),
        *(t.i.median(), t.x.quantile(0.3), t.j.quantile([0.1, 0.9]), t.x.cov(t.j)),
        # Without variance, the correlation is null as in standard SQL, but NaN in DuckDB.
        t.x.corr(t.j, how="pop").fill_null(math.nan),
        *(t.s.first(order_by="id"), t.s.last(order_by="id", include_null=True), t.id.argmax(-t.id, where=t.p)),
        *(t.i.collect(order_by="id"), t.j.collect(distinct=True).sort(), t.s.group_concat("|", order_by="id")),
        t.i.sum(where=t.i > 10**9),
    ]


COLUMNS = [numbers, conditions, strings, times, collections, windows]


def tables(t):
    """Returns tables whose rows have no order."""
    lookup = ibis.memtable({"g": ["red", "blue", "none", None], "size": [1, 2, 3, 4]})
    left, right = t.filter(t.p).select("g", "j"), t.filter(t.q).select("g", "j")
    events = t.select(when=t.id * 3, g=t.g, value=t.x)
    pairs = t.select("id", "g")
    return {
        **{how: pairs.join(lookup, "g", how=how) for how in ("inner", "left", "right", "outer", "semi", "anti")},
        "self join": pairs.join(other := pairs.view(), pairs.id == other.id + 1),
        "as of": pairs.asof_join(events, pairs.id >= events.when, "g"),
        "union": left.union(right),
        "distinct union": left.union(right, distinct=True),
        "intersect": left.intersect(right),
        "difference": left.difference(right),
        "distinct": left.distinct(),
        "in": pairs.filter(t.g.isin(lookup.g)),
        "not in": pairs.filter(t.g.notin(lookup.drop_null().g)),
        "exists": pairs.filter((pairs.g == lookup.g).any()),
        "above the mean": t.filter(t.x > t.x.mean()).select("id"),
        "first of each": pairs.filter(ibis.row_number().over(group_by="g", order_by="id") == 0),
        "computed key": t.group_by(k=t.j % 2, g=t.g.upper()).agg(n=t.s.nunique()),
        "replaced key": t.group_by(j=t.j.abs()).agg(total=t.j.sum()),
        "having": t.group_by("g").having(t.i.max() > 5).agg(n=_.count()),
        "distinct rows": left.aggregate(n=left.nunique()),
        "no rows": t.filter(t.id < 0).aggregate(n=_.count(), total=_.x.sum()),
        "nulls": t.select("i", "j", "s").drop_null(["i"]).fill_null({"j": 0, "s": "?"}),
        "unnest": t.select("id", t.numbers.unnest()),
        "unnest with offset": t.select("id", "words").unnest("words", offset="at", keep_empty=True),
        "longer": t.select("id", "i", "x").pivot_longer(["i", "x"]),
        "wider": t.select("j", "g", "i").pivot_wider(names_from="g", names=["red"], values_from="i", values_agg="sum"),
    }


def sorted_tables(t):
    """Returns tables whose rows have an order."""
    rows = t.select("id", "g", "x", "odd", "s").order_by(t.x.desc(), "id")
    return {
        "nulls last": rows,
        "NaN": rows.order_by("odd", "id"),
        "page": rows.limit(7, offset=3),
        "limit above a window": rows.mutate(n=ibis.row_number()).drop("x").limit(9),
        "limit above a subquery": rows.filter(_.g.isin(t.g)).select("id").limit(9),
        "projection of a limit": rows.limit(9).mutate(y=_.x + 1).drop("x"),
        "limit of a limit": rows.limit(20).limit(5, offset=2),
        "running sum": rows.mutate(total=_.id.cumsum(), previous=_.s.lag(), n=ibis.row_number()),
        "first and list": rows.group_by("g").agg(first=_.s.first(), ids=_.id.collect()).order_by("g"),
        "distinct": t.select("g", "j").distinct().order_by(_.g.desc(), "j"),
    }
