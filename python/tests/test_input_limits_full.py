"""The CPU time of planning grows linearly with the number of columns, up to the limit of 20,000."""

import resource

from program import Case


def children_cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class PlanningTime(Case):
    def measure(self, line, columns):
        names = ["y", *(f"c{number}" for number in range(1, columns))]
        rows = [names, *([f"{row}.5"] * columns for row in range(3))]
        (self.folder / "wide.csv").write_text("\n".join(",".join(row) for row in rows))
        self.write("wide", tables={"t": "wide.csv"}, train={"algorithm": "linear_regression", "target": "y"})
        before = children_cpu_seconds()
        self.sheaf(line, given=b"SELECT * FROM t")
        return children_cpu_seconds() - before

    def test_eight_times_the_columns_take_about_eight_times_as_long(self):
        for line in ["data head wide.csv -o csv", "sql - --table t=wide.csv --workers 1 -o csv", "plan wide.yaml"]:
            with self.subTest(line):
                narrow, wide = self.measure(line, 2500), self.measure(line, 20_000)
                # Quadratic growth would give a factor of 64.
                self.assertLess(wide / narrow, 16, f"{narrow:.1f} s and {wide:.1f} s")
