"""Workbooks from openpyxl and xlwt give the values that were written, and damaged ones give errors."""

import datetime
import random
import struct
import zipfile

import openpyxl
import pyarrow.parquet as pq
import xlwt
from openpyxl.utils.datetime import MAC_EPOCH
from test_file_formats import FormatCase


def make_rows(rng, first, count):
    start = datetime.datetime(1950, 1, 1, tzinfo=datetime.timezone.utc)
    draws = {
        "count": lambda: rng.randrange(-(10**14), 10**14),
        "x": lambda: rng.choice([3.0, -1e300, 1.5e-9, round(rng.random(), 12)]),
        "flag": lambda: rng.random() < 0.5,
        "text": lambda: rng.choice(["é<&>", " a ", "two\nlines", "NA"]),
        "code": lambda: str(rng.randrange(100, 999)),
        "day": lambda: start.date() + datetime.timedelta(rng.randrange(40_000)),
        "at": lambda: start + datetime.timedelta(rng.randrange(40_000), rng.choice([0, 1, 86_399])),
    }
    return [
        {"id": number} | {name: None if rng.random() < 0.2 else draw() for name, draw in draws.items()}
        for number in range(first, first + count)
    ]


def to_cells(rows):
    def naive(value):
        return value.replace(tzinfo=None) if isinstance(value, datetime.datetime) else value

    return [list(rows[0]), *(list(map(naive, row.values())) for row in rows)]


def write_binary_workbook(path, name, numbers):
    """Writes one column as .xlsb, which neither library can. The record types are those of MS-XLSB."""

    def record(kind, content=b""):
        return bytes([kind] if kind < 128 else [kind, 1]) + bytes([len(content)]) + content

    def text(value):
        return struct.pack("<I", len(value)) + value.encode("utf-16-le")

    def link(kind, target):
        kind = f"http://schemas.openxmlformats.org/officeDocument/2006/relationships/{kind}"
        return f'<Relationships><Relationship Id="r" Type="{kind}" Target="{target}"/></Relationships>'

    cells = [record(6, bytes(8) + text(name)), *(record(5, struct.pack("<8xd", number)) for number in numbers)]
    rows = b"".join(record(0, struct.pack("<I13x", row)) + cell for row, cell in enumerate(cells))
    start = record(129) + record(148, struct.pack("<4I", 0, len(numbers), 0, 0)) + record(145)
    sheets = record(143) + record(156, bytes(8) + text("r") + text("rows")) + record(144)
    with zipfile.ZipFile(path, "w") as book:
        book.writestr("_rels/.rels", link("officeDocument", "xl/workbook.bin"))
        book.writestr("xl/_rels/workbook.bin.rels", link("worksheet", "worksheets/sheet1.bin"))
        book.writestr("xl/workbook.bin", record(131) + sheets + record(132))
        book.writestr("xl/worksheets/sheet1.bin", start + rows + record(146) + record(130))


class Workbooks(FormatCase):
    def save(self, name, epoch=None, **sheets):
        book = openpyxl.Workbook()
        book.epoch = epoch or book.epoch
        book.active.sheet_state = "hidden"
        for title, rows in sheets.items():
            sheet = book.create_sheet(title)
            for row in rows:
                sheet.append(row)
        book.save(self.put(name, b""))

    def test_a_directory_of_both_formats_and_date_systems(self):
        rng = random.Random(49)
        parts = [make_rows(rng, first, 100) for first in (0, 100, 200)]
        self.save("books/windows.xlsx", rows=to_cells(parts[0]))
        self.save("books/mac.XLSX", MAC_EPOCH, rows=[[], *([None, *row[::-1]] for row in to_cells(parts[1]))])
        book, date_style = xlwt.Workbook(), xlwt.easyxf(num_format_str="yyyy-mm-dd hh:mm:ss")
        sheet = book.add_sheet("rows")
        for row, cells in enumerate(to_cells(parts[2])):
            for column, value in enumerate(cells):
                sheet.write(row, column, value, *[date_style] * isinstance(value, datetime.date))
        book.save(self.folder / "books/old.xls")
        self.put("books/~$windows.xlsx", b"the lock file of an open workbook")
        self.assertEqual(self.query("SELECT * FROM t ORDER BY id", "books")[0], [row for part in parts for row in part])

    def test_a_binary_workbook(self):
        write_binary_workbook(self.folder / "binary.xlsb", "é", [1.5, -2.25])
        self.assertEqual(self.sheaf("data head binary.xlsb -o csv").stdout.decode().split(), ["é", "1.5", "-2.25"])

    def test_sheet_and_header_options(self):
        cells = [["Sales"], [], ["a", "a", None], [1, "#DIV/0!", datetime.time(9, 30)], [], [2, 2.5, None]]
        self.save("report.xlsx", first=[["other"], [1]], **{"Q1.é+x": cells})
        expected = [{"a": 1, "a_2": None, "column_3": "09:30:00"}, {"a": 2, "a_2": 2.5, "column_3": None}]
        table = {"path": "report.xlsx", "excel": {"sheet": "Q1.é+x", "skip": 2}}
        self.write("copy", tables={"t": table}, prepare="SELECT * FROM t", write={"prepared": "copy/"})
        self.sheaf("run copy.yaml --workers 1")
        self.assertEqual(
            pq.read_table(self.folder / "copy").select(list(expected[0])).sort_by("a").to_pylist(), expected
        )
        self.assertEqual(self.ask("data schema report.xlsx --sheet Q1.é+x --skip 2 --no-header")["rows"], 3)
        self.assertIn("--skip", self.error("data schema report.xlsx --sheet Q1.é+x"))
        self.assertIn("`first`", self.error("data schema report.xlsx --sheet missing"))

    def test_a_preamble_of_labels_and_values_gets_a_warning(self):
        preamble = [["Customer:", "Acme"], ["Week:", 12], []]
        for table in ([["item", "n", "price"], ["a", 1, 2.5]], [["item", "n"], ["a", 1]], [list("abc"), list("xyz")]):
            self.save("orders.xlsx", rows=preamble + table)
            self.assertIn("set `skip: 3`", self.sheaf("data head orders.xlsx").stderr.decode())

    def test_dates_as_text_and_beside_a_zero(self):
        days = [datetime.date(2024, 1, 30), datetime.date(2024, 7, 2)]
        rows = [[day, day, f"{day:%d.%m.%Y}", f"{day:%d/%m/%Y}"] for day in days]
        self.save("days.xlsx", rows=[list("abcd"), *rows, [datetime.time(0), 0]])
        found, warnings = self.query("SELECT * FROM t ORDER BY a", "days.xlsx")
        self.assertEqual(found, [dict(zip("abcd", row, strict=True)) for row in [*rows, [None] * 4]])
        self.assertIn("column `c` holds dates, but is read as text", warnings)
        self.assertIn("the date column `a` holds 0 in row 4", warnings)

        table = {"path": "days.xlsx", "schema": {"c": "date", "d": "date"}}
        self.write("days", tables={"t": table}, prepare="SELECT * FROM t", write={"prepared": "days/"})
        self.sheaf("run days.yaml --workers 1")
        declared = pq.read_table(self.folder / "days").select(list("abcd")).sort_by("a").to_pylist()
        self.assertEqual(declared, [dict.fromkeys("abcd", day) for day in [*days, None]])

    def test_a_distant_cell_needs_little_memory(self):
        book = openpyxl.Workbook()
        book.active["A1"], book.active["XFD1048576"] = "a", 7
        book.save(self.folder / "distant.xlsx")
        self.assertEqual(self.ask("data schema distant.xlsx")["rows"], 1)

    def test_damage_is_an_error(self):
        self.save("whole.xlsx", rows=[["a"], [123456]])
        path = self.folder / "damaged.xlsx"
        with zipfile.ZipFile(self.folder / "whole.xlsx") as source, zipfile.ZipFile(path, "w") as uncompressed:
            for name in source.namelist():
                uncompressed.writestr(name, source.read(name))
        whole = path.read_bytes()
        for content in [whole[:-40], whole.replace(b"123456", b"123457"), b"a,b\n", b"\xd0\xcf\x11\xe0" + bytes(600)]:
            path.write_bytes(content)
            self.assertIn("not readable as an Excel workbook", self.error("data schema damaged.xlsx"))

    def test_other_formats_in_a_directory_take_precedence(self):
        self.save("events/notes.xlsx", rows=[["a"], [1]])
        self.put("events/part.json", '{"a": 1}\n{"a": 2}\n')
        self.assertEqual(self.ask("data schema events")["rows"], 2)
