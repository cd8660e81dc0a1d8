"""Random values and nearly valid strings for the comparison with a running Spark, and the cases that read them."""

import json
import random
import re
from datetime import datetime, timedelta
from decimal import Decimal
from math import inf, nan

import pyarrow as pa
import pyarrow.parquet as pq
from spark_tables import ZONES

NUMBERS = "0 12 -7 1.50 .5 1e3 -2.5E-2 2147483647 99999.995 NaN inf Infinity 1d 0x1p3 true no"
URLS = "https://u:p@a-b.com:80/c%20d/?q=1&r=#top http://[::1]:8/?q=é a/b?q=%C3%A9 http://1.2.3.4 x:y"
MORE_ZONES = "America/Sao_Paulo Asia/Kathmandu Africa/Casablanca Europe/Dublin Pacific/Apia IST Etc/GMT+5 -8"
ATOMS = ["a", "b", ",", ".", r"\d", r"\w", r"\W", r"\s", r"\n", "[a-l]", "[^a,]", r"\p{L}", "(?i:a)", r"\R"]
# Java's pattern letters, and formats that print text for them.
FIELDS = {
    **{"yyyy": "%Y", "yy": "%y", "y": "%Y", "MM": "%m", "M": "%m", "MMM": "%b", "MMMM": "%B", "dd": "%d", "d": "%d"},
    **{"DDD": "%j", "D": "%j", "HH": "%H", "H": "%H", "hh": "%I", "kk": "%H", "K": "%I", "a": "%p", "mm": "%M"},
    **{"ss": "%S", "SSSSSS": "%f", "S": "5", "XXX": "+05:30", "X": "Z", "Z": "-0800", "x": "+01"},
}

CASES = r"""
each: try_cast(number AS {TINYINT|INT|BIGINT|FLOAT|DOUBLE|DECIMAL(7, 2)|DECIMAL(38, 20)|BOOLEAN})
each: string(try_cast(moment AS {DATE|TIMESTAMP|TIMESTAMP_NTZ}))
each: string({try_to_timestamp|try_to_date}(formatted, pattern))
date_format(ts, pattern)
each: try_parse_url(url, {'HOST'|'PATH'|'QUERY'|'REF'|'PROTOCOL'|'FILE'|'AUTHORITY'|'USERINFO'|'QUERY', 'q'})
try_url_decode(url)
each: {rlike|regexp_count|regexp_instr|regexp_substr|split}(plain, regex)
regexp_replace(plain, regex, '<$0>')
regexp_extract_all(plain, concat(regex, '|(z)'), 1)
each: split(plain, {regex|''}, n)
each: {like|ilike}(s, translate(concat(p, left(s, n), p), ', ', '%_'))
each: get_json_object(damaged, {path|'$'})
each: {json_array_length|json_object_keys}(damaged)
each: to_json(from_json(js, {'a STRING, b DOUBLE'|'a ARRAY<INT>, b BOOLEAN'|'a STRUCT<a: INT, b: STRING>, b INT'}))
each: to_json(from_json(js, {'a MAP<STRING, INT>, b STRING'|'a ARRAY<STRUCT<a: INT, b: INT>>, b INT'}))
each: to_json(from_json(js, {'ARRAY<STRUCT<a: INT, b: STRING>>'|'MAP<STRING, STRUCT<a: INT>>'|'ARRAY<ARRAY<INT>>'}))
each: string(from_json(to_json(struct(moment)), 'moment {DATE|TIMESTAMP|TIMESTAMP_NTZ}'))
each: string(from_json(to_json(struct(number)), 'number {DOUBLE|DECIMAL(7, 2)|DATE}'))
from_json(to_json(struct(encoded)), 'encoded BINARY')
each: {unhex|luhn_check|soundex}(number)
each: string({array_distinct|sort_array|array_sort|array_min|array_max}(doubles))
each: string({array_contains|array_position|array_remove}(doubles, x))
each: string({array_union|array_intersect|array_except|arrays_overlap}(doubles, array(x, 0D)))
each: string({round|bround}({y|f}, {0|1|3}))
each: format_number({f|y}, {0|3|12})
each: format_string({'%.3f'|'%e'|'%.12f'}, f)
each: {substring|overlay}(s, k, n)
array_insert(a, nullif(n, 0), k)
slice(a, nullif(n, 0), k)
"""


class RandomInputs(random.Random):
    def mutate(self, text, alphabet, start=0):
        """Inserts, replaces or deletes up to two characters."""
        for _ in range(self.choice([0, 0, 1, 1, 2])):
            at = self.randint(min(start, len(text)), len(text))
            text = text[:at] + self.choice(["", self.choice(alphabet)]) + text[at + self.randrange(2) :]
        return text

    def some(self, items, most):
        return self.choices(items, k=self.randint(0, most))

    def time(self):
        year = self.choice([self.randint(1971, 2024), 2024, self.randint(1000, 2400)])
        days, hours = self.choice([-2, -1, 0, self.randrange(28)]), self.choice([0, 2, self.uniform(0, 24)])
        return datetime(year, self.randint(1, 12), 1) + timedelta(days=days, hours=hours)

    def number(self):
        return float(f"{self.randint(-999, 999)}{self.choice('05')}e{self.randint(-7, 2)}")

    def regex(self, depth=0):
        def atom():
            if depth < 2 and self.random() < 0.25:
                return f"({self.regex(depth + 1)}|{self.regex(depth + 1)})"
            return self.choice(ATOMS)

        return atom() + self.choice(["", "+", "+?", "{1,2}"]) + atom() + self.choice(["", "?", "*", "*?"])

    def document(self, depth=0):
        if depth > 2 or self.random() < 0.35 * depth:
            return self.choice([1, 2, -30, 1.5, 1e10, None, True, "", "x", 'é"\n'])
        if self.random() < 0.4:
            return [self.document(depth + 1) for _ in range(self.randrange(4))]
        return {key: self.document(depth + 1) for key in self.sample("abc", self.randint(1, 3))}

    def row(self):
        zones = ZONES.split() + MORE_ZONES.split()
        fields = [(field, self.choice(["", *"-/: "])) for field in self.sample(list(FIELDS), self.randint(1, 4))]
        fields = list({field[0]: (field, after) for field, after in fields}.values())
        formatted = self.time().strftime("".join(FIELDS[field] + after for field, after in fields))
        moment = self.time().isoformat(self.choice("T "))[: self.choice([7, 10, 16, 19, 19, 26])]
        moment += self.choice(["", "", "", "Z", "+01:00", "-0830", " UTC", "GMT+1", " " + self.choice(zones)])
        number = self.mutate(self.choice(NUMBERS.split()), "019+-.,eEf \t\n\x00\x7f\xa0٣")
        steps = [".a", ".a", ".b", "['a']", "[0]", "[1]", "[*]", "[*]"]
        return {
            "i": self.randint(-3000, 3000),
            "n": self.randint(-6, 6),
            "l": self.randint(-(10**10), 10**10),
            "x": self.choice([self.number(), self.uniform(-2, 2), self.choice([0.0, -0.0, 1.0, nan, inf, -inf])]),
            "y": self.number(),
            "f": self.number(),
            "m": Decimal(self.randint(-9999, 9999) * self.choice([1, 5, 500])).scaleb(-3),
            "s": "".join(self.some("aaabHlw,,  1-'\t\néßİΣ本😀", 9)),
            "p": "".join(self.some("aab, é", 2)),
            "bin": self.randbytes(self.randrange(40)),
            **{name: self.time().date() for name in ("d", "e")},
            **{name: self.time() for name in ("ts", "ts2", "ntz")},
            "zone": self.choice(zones),
            "a": self.some([None, 0, 1, 2, 3, -5], 5),
            "damaged": self.mutate(json.dumps(self.document()), "{}[],:\"'\\ 0.e-x"),
            # Spark takes many minutes to read a decimal with a long exponent.
            "number": re.sub(r"([eE]\W*\d\d).*", r"\1", number, flags=re.DOTALL),
            "moment": self.mutate(moment, "019+-:.TZ ", start=4),
            "pattern": "".join(field + after for field, after in fields),
            "formatted": self.mutate(formatted, "0129+- "),
            "url": self.mutate(self.choice(URLS.split()), ":/?#@[]%.-_+1aé "),
            "plain": "".join(self.some("aaabbA,1 é\n\r", 8)),
            "regex": self.choice(["", "", "^", r"\b"]) + self.regex() + self.choice(["", "", "$", "|$", "|a*"]),
            "path": self.mutate("$" + "".join(self.some(steps, 3)), " .*", start=self.choice([0, 99])),
            "encoded": self.mutate(self.choice(["YQ==", "YWI=", "YWJjZGVm"]), "=R \n-"),
            "doubles": self.some([0.0, -0.0, 1.0, nan, inf, None], 4),
        }


def is_json(text):
    try:
        json.loads(text or "")
    except ValueError:
        return False
    return True


def randomize(folder, seed, size):
    """Gives `t` this many rows and new values in most columns, and adds the columns that `CASES` reads."""
    generator, table = RandomInputs(seed), pq.read_table(folder / "t.parquet")
    table = table.take(generator.choices(range(len(table)), k=size))
    rows = [generator.row() for _ in range(size)]
    columns = dict(zip(table.column_names, table.columns, strict=True))
    for name in rows[0]:
        values = [None if generator.random() < 0.04 else row[name] for row in rows]
        columns[name] = pa.array(values, columns[name].type if name in columns else None)
    # Spark's from_json keeps some fields of a damaged document, depending on how its parser recovers.
    columns["js"] = [text if is_json(text) else None for text in columns["damaged"].to_pylist()]
    pq.write_table(pa.table(columns | {"id": pa.array(range(size), pa.int32())}), folder / "t.parquet")
