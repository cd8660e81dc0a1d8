"""Writes the seed files of the fuzz targets `orc` and `excel` into this directory."""

import datetime
from pathlib import Path

import openpyxl
import pyarrow as pa
import xlwt
from openpyxl.worksheet.table import Table
from pyarrow import orc

HERE = Path(__file__).parent
DAY = datetime.date(2026, 1, 31)
CELLS = [["name", "amount"], ["a", 1.5], ["b", 2]]

rows = pa.table({"n": [1, None], "s": ["a", "é"], "d": [DAY, DAY], "xs": [[0.5], []], "r": [{"b": True}, None]})
rows = rows.append_column("t", rows["d"].cast(pa.timestamp("us")))
for compression in ("uncompressed", "zlib"):
    orc.write_table(rows, HERE / f"{compression}.orc", compression=compression)

book = openpyxl.Workbook()
for row in [*CELLS, ["Total", "=SUM(B2:B3)"]]:
    book.active.append(row)
book.active.add_table(Table(displayName="Amounts", ref="A1:B4", totalsRowCount=1))
book.save(HERE / "table.xlsx")

old_book = xlwt.Workbook()
sheet = old_book.add_sheet("rows")
for number, row in enumerate(CELLS):
    for column, value in enumerate(row):
        sheet.write(number, column, value)
old_book.save(HERE / "cells.xls")
