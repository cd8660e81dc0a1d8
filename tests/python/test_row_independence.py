"""Property test: a row's prediction does not depend on the other rows of its file, unless a warning says why.

Each model learns an exact linear function, so the prediction for a row that is written as in training is known.
"""

import contextlib
import csv
import datetime
import json
import os
import random
import re

import pyarrow.parquet as pq
from program import Case

import sheaf

SEED = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
CASES = int(os.environ.get("PROPTEST_CASES", "12"))
CODES = ["01067", "10115", "1.10", "NA", "true", "2024-01-02", "[1]", "a\\\\b, c"]
NEIGHBORS = {
    "x": ["2.5", "2,5", "1.234,5", "1,234.5", "1,200", "007", "1e3", "NA", "", "9007199254740993"],
    "n": ["3.0", "3,0", "007", "1.000", "1,000,000", "-", "", "3e0"],
    "day": ["13/01/2024", "01/13/2024", "13.01.2024", "2024-01-13", "2024-01-13 00:00:00", "9999-12-31", "null"],
    "flag": ["1", "0", "FALSE", "1.0", "NA", ""],
    "code": [*CODES, "7", "2,5", "01/13/2024", '5"', "'a'", ""],
}
QUERY = "SELECT id, x, n, extract(month FROM day) AS month, CAST(flag AS INT) AS flag, code, y FROM t"


def compute_target(x, n, month, flag, code):
    return 2 * x + 3 * n + 5 * month + 7 * flag + 11 * CODES.index(code)


def to_json(text):
    """Writes numbers and booleans without quotes, and with the digits that they have."""
    return text if re.fullmatch(r"[1-9]\d*(\.\d+)?|true|false|null", text) else json.dumps(text or None)


class RowIndependence(Case):
    def save(self, stem, rows, delimiter):
        """Writes CSV, or JSON Lines if there is no delimiter."""
        path = self.folder / f"{stem}.{'csv' if delimiter else 'jsonl'}"
        with path.open("w", newline="") as file:
            if delimiter:
                csv.writer(file, delimiter=delimiter).writerows([rows[0], *(row.values() for row in rows)])
            else:
                for row in rows:
                    file.write("{" + ", ".join(f'"{name}": {to_json(text)}' for name, text in row.items()) + "}\n")
        return path.name

    def fit(self, name, delimiter, decimal, date_format):
        rng = random.Random(0)
        rows = []
        for index in range(80):
            x, n, flag = rng.randrange(4000) + 0.5, rng.randrange(9), rng.random() < 0.5
            day = datetime.date(2024, rng.randint(1, 12), rng.randint(1, 28))
            code = CODES[index % len(CODES)]
            values = {"id": index + 1, "x": str(x).replace(".", decimal), "n": n, "day": day.strftime(date_format)}
            values |= {"flag": str(flag).lower(), "code": code, "y": int(compute_target(x, n, day.month, flag, code))}
            rows.append({column: str(value) for column, value in values.items()})
        impute = {"columns": ["x", "n", "month", "flag"], "strategy": "constant", "fill_value": 0}
        path = self.save(name, rows, delimiter)
        self.write(
            name,
            tables={"t": path if delimiter else {"path": path, "schema": {"day": "date"}}},
            prepare=QUERY,
            columns={"target": "y", "key": "id"},
            features=[{"impute": impute}, {"one_hot": {"columns": ["code"], "drop": "first"}}],
            train={"algorithm": "linear_regression"},
            publish={"model": name},
        )
        self.sheaf(f"run {name}.yaml --workers 1")

    def score(self, model, rows, delimiter):
        """Returns the prediction for the first row, or None if the file is rejected, and the messages."""
        done = self.sheaf(f"predict {model}@1 --table t={self.save('new', rows, delimiter)} --to {model}_out", range(9))
        messages = done.stderr.decode()
        if done.returncode:
            self.assertRegex(messages, "column `.*the model expects")
            return None, messages
        return pq.read_table(self.folder / f"{model}_out").sort_by("id")["prediction"][0].as_py(), messages

    def check_neighbors(self, model, delimiter, decimal, date_format):
        """Scores a row with an ambiguous number and date beside random other rows."""
        self.fit(model, delimiter, decimal, date_format)
        rng = random.Random(f"{SEED} {model}")
        day = datetime.date(2024, 2, 3).strftime(date_format)
        scored = 0
        for _ in range(CASES):
            code = rng.choice(CODES)
            row = {"id": "1", "x": "1.125", "n": "4", "day": day, "flag": rng.choice(["true", "1"]), "code": code}
            changes = [rng.choice(["x", "day"]), rng.choice(list(NEIGHBORS))]
            rows = [row, *(row | {"id": str(2 + at), c: rng.choice(NEIGHBORS[c])} for at, c in enumerate(changes))]
            new_delimiter = rng.choice([";", ";", ",", None])
            found, messages = self.score(model, rows, new_delimiter)
            if found is None:
                continue

            # JSON has only decimal points. A warning excuses only the column that it names.
            x = 1125 if decimal == "," and new_delimiter else 1.125
            numbers = (1.125, 1125) if re.search("`x`.*(decimal|thousands)", messages) else (x,)
            months = (2, 3) if re.search("`day`.*(order|ambiguous)", messages) else (2,)
            errors = [
                abs(found - compute_target(number, 4, month, True, code)) for number in numbers for month in months
            ]
            self.assertLess(min(errors), 0.01, (rows, new_delimiter, found, messages))
            scored += 1
        self.assertGreater(scored, CASES // 3, "most files are scored")

    def test_decimal_points_and_the_month_first(self):
        self.check_neighbors("american", ",", ".", "%m/%d/%Y")

    def test_json_with_the_day_first(self):
        self.check_neighbors("british", None, ".", "%d/%m/%Y")

    def test_decimal_commas_and_the_day_first(self):
        self.check_neighbors("french", ";", ",", "%d/%m/%Y")
        row = {"id": "1", "n": "0", "day": "13/01/2024", "flag": "false", "code": CODES[0]}
        for text, delimiter, x, warns in [
            ("1.125", ",", 1.125, True),
            ("1.125", ";", 1125, True),
            ("1,5", ";", 1.5, False),
        ]:
            found, messages = self.score("french", [row | {"x": text}], delimiter)
            self.assertAlmostEqual(found, compute_target(x, 0, 1, False, CODES[0]), 2)
            self.assertEqual("warning" in messages, warns, messages)

        ambiguous = self.save("ambiguous", [row | {"x": "1.125"}], ";")
        compared = self.sheaf(f"models compare french@1 french@1 --table t={ambiguous}")
        self.assertIn("is read as 1125", compared.stderr.decode())
        with contextlib.chdir(self.folder), self.assertWarnsRegex(UserWarning, "is read as 1125"):
            sheaf.model("french@1").predict(t=ambiguous)
