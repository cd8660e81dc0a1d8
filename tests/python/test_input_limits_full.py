"""The CPU time of planning grows linearly with the number of columns, up to the limit of 20,000. The deepest
accepted queries run on a worker."""

import resource

import pandas as pd
from program import Case


def children_cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class PlanningTime(Case):
    def measure(self, line, columns, statement="SELECT * FROM t"):
        names = ["y", *(f"c{number}" for number in range(1, columns))]
        rows = [names, *([f"{row}.5"] * columns for row in range(3))]
        (self.folder / "wide.csv").write_text("\n".join(",".join(row) for row in rows))
        train = {"algorithm": "linear_regression", "target": "y"}
        self.write("wide", tables={"t": "wide.csv"}, train=train)
        self.write("prepared", tables={"t": "wide.csv"}, prepare=statement, train=train)
        before = children_cpu_seconds()
        self.sheaf(line, given=statement.encode())
        return children_cpu_seconds() - before

    def test_eight_times_the_columns_take_about_eight_times_as_long(self):
        for line in ["data head wide.csv -o csv", "sql - --table t=wide.csv --workers 1 -o csv", "plan wide.yaml"]:
            with self.subTest(line):
                narrow, wide = self.measure(line, 2500), self.measure(line, 20_000)
                # Quadratic growth would give a factor of 64.
                self.assertLess(wide / narrow, 16, f"{narrow:.1f} s and {wide:.1f} s")

    def test_columns_that_pass_through_take_linear_time(self):
        query = "sql - --table t=wide.csv --workers 1 -o csv"
        for line, statement in [
            ("plan prepared.yaml", "SELECT * EXCLUDE (c3), c1 + c2 AS x FROM t"),
            (query, "SELECT {columns} FROM t ORDER BY y"),
            (query, "SELECT t.*, v FROM t LEFT JOIN (SELECT 0.5 AS k, 1 AS v) AS n ON y = k"),
            (query, "SELECT * FROM t UNION SELECT * FROM t EXCEPT SELECT * FROM t WHERE y > 1"),
            (query, "SELECT {backwards} FROM t ORDER BY y"),
        ]:
            with self.subTest(statement):
                seconds = []
                for width in (1000, 8000):
                    names = [f"c{number}" for number in range(1, width, 2)]
                    lists = {"columns": ", ".join(names), "backwards": ", ".join(reversed(names))}
                    seconds.append(self.measure(line, width, statement.format(**lists)))
                self.assertLess(seconds[1] / seconds[0], 16, seconds)


class DeepQueries(Case):
    def test_the_deepest_expression_runs_on_a_worker(self):
        rows = pd.DataFrame({"x": [0.5, 1.5, 2.5, 4.5], "y": [1.0, 3.0, 5.0, 9.0]})
        deep = "x" + " + 1" * 245
        # A worker compiles and evaluates a row-wise query itself.
        train = {"algorithm": "linear_regression", "target": "y"}
        self.assertIn("model", self.train("deep", rows, prepare=f"SELECT {deep} AS z, y FROM rows", train=train))
        # Other queries arrive as serialized plans.
        statement = f"SELECT {deep} AS z FROM t ORDER BY x".encode()
        done = self.sheaf("sql - --table t=deep.parquet --workers 1 -o csv", given=statement)
        self.assertEqual([float(value) for value in done.stdout.split()[1:]], list(rows.x + 245))
