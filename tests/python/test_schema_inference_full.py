"""Schema inference on workers for each kind of large text file, including those that cannot be read in ranges."""

import gzip
import json

from test_schema_inference import PADDING, ROWS, ClusterCase, create_csv


class LargeTextFiles(ClusterCase):
    def test_a_csv_file_is_read_in_ranges(self):
        self.check("plain.csv", create_csv("0.5"), {"id": "int64", "value": "double", "note": "string"}, tasks=4)

    def test_a_csv_file_is_split_despite_inch_marks_but_not_if_it_is_compressed(self):
        types = {"id": "int64", "value": "string", "note": "string"}
        self.check("inches.csv", create_csv('5" pipe'), types, tasks=4)
        self.check("packed.csv.gz", gzip.compress(create_csv("none at all").encode(), 0), types, tasks=2)

    def test_json_and_libsvm_files_are_read_in_ranges(self):
        records = [{"id": row, "note": PADDING} for row in range(ROWS - 1)] + [{"id": 0.5, "late": True}]
        types = {"id": "double", "note": "string", "late": "bool"}
        self.check("lines.json", "\n".join(map(json.dumps, records)), types, tasks=2)
        self.check("indented.json", json.dumps(records, indent=1), types, tasks=3)
        lines = f"1 2:0.5 # {PADDING}\n" * (ROWS - 1) + "0.5 2:1\n"
        self.check("rows.libsvm", lines, {"label": "double", "f2": "double"}, tasks=2)

    def test_errors_in_a_later_range_have_their_position_in_the_file(self):
        self.check_error("bad.csv", create_csv("1,2"), f"line {ROWS + 1}, expected 3 got")
        record = json.dumps({"note": PADDING}) + "\n"
        self.check_error("bad.json", record * ROWS + '{"note": }\n', f"record {ROWS + 1}: expected value")
