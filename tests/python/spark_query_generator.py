"""Random Spark queries over the tables of `spark_tables`. Their results do not depend on the order of rows."""

import random
import re

# In a production, <name> stands for a production of that rule. The first list of each rule does not recurse.
GRAMMAR = {
    "int": (
        ["t.k", "N", "`i`", "st.X", "mp['a']", "3", "-2", "5L", "2Y", "size(a)", "length(s)", "CAST(NULL AS INT)"],
        [
            "<int> + <int>",
            "(<int> - <int>)",
            "(<int> % 7 * n)",
            "(<int> DIV nullif(<int>, 0))",
            "(<int> & <int>)",
            "coalesce(<int>, num)",
            "if(<bool>, <int>, <int>)",
            "datediff(<time>, <time>)",
            "hour(<time>)",
        ],
    ),
    "exact": (
        ["m", "1.50", "-0.125", "l"],
        ["<int>", "(<exact> + <exact>)", "(<exact> * 0.5)", "try_divide(m, <exact>)", "nvl(<exact>, <exact>)"],
    ),
    "number": (["y", "f", "1e-1"], ["<exact>", "(<number> / 4)", "(<number> * <number>)", "-(<number>)"]),
    "string": (
        ["s", "P", "st.y", "''", r"'a\tb'", '"aaaa"'],
        [
            "(<string> || <string>)",
            "substr(<string>, n, 3)",
            "CAST(<exact> AS STRING)",
            "CASE <int> WHEN 1 THEN <string> WHEN 2.0 THEN <string> END",
            "date_format(<time>, 'yyyy-MM-dd HH')",
        ],
    ),
    "time": (
        ["d", "ts", "ts2", "DATE '2024-02-29'", "TIMESTAMP '2024-03-10 02:30:00 America/New_York'"],
        ["(<time> + INTERVAL 1 MONTH)", "(<time> - n * INTERVAL 5 HOURS)", "from_utc_timestamp(ts, zone)"],
    ),
    "bool": (
        ["b", "x > 0", "t.k IS NULL", "num < 5", "d > '2021-01-03'"],
        [
            "<number> <= <number>",
            "<int> <=> <int>",
            "<time> > <time>",
            "<string> != <string>",
            "<string> LIKE '%a%'",
            "<int> IN (1, 2, <int>)",
            "<bool> AND <bool>",
            "<bool> OR NOT <bool>",
        ],
    ),
    "value": ([], ["<int>", "<exact>", "<number>", "<string>", "<time>", "(<bool>)"]),
    "order": ([], ["", "DESC", "NULLS LAST", "DESC NULLS FIRST"]),
    "join": ([], ["", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI"]),
    "set": ([], ["UNION", "UNION ALL", "EXCEPT", "EXCEPT ALL", "INTERSECT", "INTERSECT ALL"]),
    "aggregate": ([], ["sum(<exact>)", "avg(<exact>)", "max(<string>)", "min(<time>)", "count(<value>)"]),
}
QUERIES = [
    "SELECT ID, <value> AS c1, <value> AS c2, <int> AS c3, C3 / 2 AS c4 FROM T WHERE <bool>",
    "ordered: SELECT id, <value> AS c FROM t ORDER BY C <order>, <string> <order>, 1 LIMIT 20",
    "SELECT <string> AS g, <aggregate> AS c1, <aggregate> FILTER (WHERE <bool>) AS c2 FROM t GROUP BY G",
    "SELECT k, b, <aggregate> AS c FROM t GROUP BY k, b WITH ROLLUP HAVING c IS NOT NULL",
    "SELECT id, <aggregate> OVER w AS c, rank() OVER w AS r FROM t WINDOW w AS (PARTITION BY b ORDER BY n <order>)",
    "SELECT id, <value> AS c FROM t <join> JOIN u ON u.K = <int> AND (<bool>)",
    "SELECT <exact> AS c FROM t <set> SELECT <int> FROM t WHERE <bool>",
    "SELECT id, pos, col + <int> AS c FROM t LATERAL VIEW OUTER posexplode(a) g WHERE <bool>",
    "SELECT id FROM t WHERE <exact> IN (SELECT k FROM u WHERE v > 0)",
    "SELECT * FROM (SELECT b, k, <exact> AS v FROM t) PIVOT (sum(v) AS s, count(v) AS c FOR k IN (1, 2, 9))",
]


def expand(template, generator, depth=0):
    def choose(match):
        leaves, branches = GRAMMAR[match[1]]
        is_leaf = leaves and generator.random() < depth / 3
        return expand(generator.choice(leaves if is_leaf else branches), generator, depth + 1)

    return re.sub(r"<([a-z]+)>", choose, template)


def generate_queries(seed, count):
    """Returns the text of a case file."""
    generator = random.Random(seed)
    return "".join(expand(QUERIES[index % len(QUERIES)], generator) + "\n" for index in range(count))
