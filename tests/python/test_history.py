"""The `history` section compared with polars, over random time zones, time types, key types and NaN."""

import datetime as dt
import random
from decimal import Decimal

import polars as pl
from polars.testing import assert_frame_equal
from program import Case

# Zones with a day on which their clocks change: in Havana and São Paulo at midnight, on Lord Howe by 30 minutes.
CLOCK_CHANGES = [
    ("Europe/Berlin", "2025-10-26"),
    ("America/Sao_Paulo", "2017-10-15"),
    ("Australia/Lord_Howe", "2024-04-07"),
    ("America/New_York", "2026-03-08"),
    ("UTC", "2024-02-29"),
    ("America/Havana", "2023-11-05"),
    ("Asia/Kolkata", "2025-01-01"),
]
KEY_TYPES = [pl.Int64, pl.String, pl.Float64, pl.Int16, pl.UInt64, pl.Float32, pl.Decimal(12, 0)]
AGGREGATES = {
    "sum": lambda v: pl.when(v.count() > 0).then(v.sum()),
    "mean": lambda v: v.mean(),
    "min": lambda v: v.min(),
    "max": lambda v: v.max(),
    "distinct": lambda v: v.drop_nulls().n_unique(),
}


def random_table(draw, rows, zone, day, unit):
    """Returns entities and times on a half-hourly grid around a day. A `unit` of None gives dates."""
    start = dt.datetime.fromisoformat(day).replace(tzinfo=dt.UTC)
    # Half of the times are whole days away from the night of the change, so that lags and window ends hit it.
    steps = [
        draw.choice([draw.randint(-200, 200), 48 * draw.randint(-3, 3) + draw.randint(-2, 14)]) for _ in range(rows)
    ]
    times = [None if draw.random() < 0.02 else start + dt.timedelta(minutes=30 * step) for step in steps]
    at = pl.Series(times, dtype=pl.Datetime(unit or "us", "UTC")).dt.convert_time_zone(zone)
    entities = [None if draw.random() < 0.03 else draw.randint(1, 3) for _ in range(rows)]
    return pl.DataFrame({"k": entities, "at": at if unit else at.dt.date()}).with_row_index("id")


def local_midnights(dates, zone):
    """Returns the first instant of each date: the earliest point of a half-hourly grid that has this local date."""
    first, last = (dt.datetime.combine(day, dt.time()) for day in (dates.min(), dates.max()))
    margin = dt.timedelta(days=1)
    grid = pl.datetime_range(first - margin, last + margin, "30m", time_zone="UTC", eager=True).dt.convert_time_zone(
        zone
    )
    midnights = pl.DataFrame({"at": grid}).group_by(day=pl.col("at").dt.date()).agg(pl.col("at").min())
    return pl.DataFrame({"day": dates}).join(midnights, on="day", how="left", maintain_order="left")["at"]


def expected_features(rows, events, name, zone, windows, lags):
    """Returns the features of one table of events, by a join and polars' calendar arithmetic."""
    if events["at"].dtype == pl.Date:
        now, then = (table["at"].dt.date().cast(pl.Datetime("us")) for table in (rows, events))
    else:
        now = local_midnights(rows["at"], zone) if rows["at"].dtype == pl.Date else rows["at"].dt.cast_time_unit("us")
        then = events["at"].dt.cast_time_unit("us")
    events = events.select("k", pl.col("v").cast(pl.Float64).fill_nan(None), then=then)
    pairs = rows.select("id", "k", now=now).drop_nulls("now").join(events, on="k", how="left")
    now, then, value = pl.col("now"), pl.col("then"), pl.col("v")
    earlier = then < now
    features = {}
    for window in windows:
        inside = earlier if window == "all" else earlier & (then >= now.dt.offset_by(f"-{window}"))
        features[f"count_{window}"] = inside.sum()
        features |= {f"{kind}_v_{window}": of(value.filter(inside)) for kind, of in AGGREGATES.items()}
    features |= {f"lag_v_{lag}": value.filter(then == now.dt.offset_by(f"-{lag}")).max() for lag in lags}
    features["last_v"] = value.sort_by("then", "v").filter(earlier.sort_by("then", "v")).drop_nulls().last()
    features["days_since"] = (now - then).filter(earlier).min().dt.total_seconds() / 86400
    found = pairs.group_by("id").agg(**{f"{name}_{key}": one.cast(pl.Float64) for key, one in features.items()})
    return rows.select("id").join(found, on="id", how="left").sort("id")


class HistoryCase(Case):
    def run_history(self, tables, section, codes=(0,), workers=1, **sections):
        for name, table in tables.items():
            table.write_parquet(self.folder / f"{name}.parquet", row_group_size=100)
        paths = {name: {"path": f"{name}.parquet", "time": "at"} for name in tables}
        history = {"rows": "r", "by": "k", **section}
        self.write("job", tables=paths, history=history, write={"prepared": "out"}, **sections)
        return self.sheaf(f"run job.yaml --workers {workers}", codes).stderr.decode()

    def prepared(self):
        return pl.read_parquet(self.folder / "out/**/*.parquet").sort("id")

    def compare_with_polars(self, seed, workers=1):
        draw = random.Random(seed)
        zone, day = CLOCK_CHANGES[seed % len(CLOCK_CHANGES)]
        timestamps = lambda: draw.choice(["ms", "us", "ns"])  # noqa: E731
        rows = random_table(draw, 150, zone, day, None if seed % 3 == 1 else timestamps())
        tables, section, expected = {}, {"zone": zone}, []
        for name, unit in [("timed", timestamps()), ("dated", None)][: draw.choice([1, 2, 2])]:
            events = random_table(draw, 500 if unit else 25, zone, day, unit)
            values = [draw.choice([None, float("nan"), *[draw.randint(-40, 40) / 4] * 5]) for _ in range(len(events))]
            events = events.with_columns(v=pl.Series(values, dtype=draw.choice([pl.Float32, pl.Float64])))
            windows = [draw.choice(["1d", "2d", "1w"]), draw.choice(["all", "24h", "5h"] if unit else ["all", "3d"])]
            lags = [draw.choice(["1d", "2d"]), "24h"]
            expected.append(expected_features(rows, events, name, zone, windows, lags))
            if unit != "ns":
                never = pl.lit(dt.datetime(9999, 12, 30, tzinfo=dt.UTC)).cast(events["at"].dtype)
                events = pl.concat([events, events.head(3).with_columns(at=never)])
            tables[name] = events.with_columns(pl.col("k").cast(draw.choice(KEY_TYPES)))
            section[name] = {"windows": windows, "count": True, "since": True, "last": "v", "lag": {"v": lags}}
            section[name] |= dict.fromkeys(AGGREGATES, "v")
        tables["r"] = rows.with_columns(pl.col("k").cast(draw.choice(KEY_TYPES)))
        self.run_history(tables, section, workers=workers)
        found = self.prepared()
        assert_frame_equal(found.select("k"), tables["r"].select("k"))
        for features in expected:
            self.assertGreater(features.drop("id").select(pl.all().count()).min_horizontal().item(), 0)
            assert_frame_equal(found.select(features.columns), features, check_dtypes=False, rel_tol=1e-12)


def one_event_each(keys, at=dt.datetime(2026, 5, 1)):
    return pl.DataFrame({"k": keys, "at": [at] * len(keys)}).with_row_index("id")


class History(HistoryCase):
    LATER = dt.datetime(2026, 5, 2)

    def test_random_histories_match_polars_in_full_tier(self):
        for seed in range(5):
            with self.subTest(seed=seed):
                self.compare_with_polars(seed)

    def test_daily_rows_match_polars_rolling_and_warn_without_a_zone(self):
        days = pl.datetime_range(dt.date(2025, 10, 28), dt.date(2025, 11, 9), time_zone="America/Denver", eager=True)
        rows = pl.DataFrame({"k": 1, "at": days}).with_row_index("id")
        section = {"windows": "3d", "r": {"count": True}}
        self.assertIn("`zone: America/Denver`", self.run_history({"r": rows}, section))
        self.assertNotIn("warning", self.run_history({"r": rows}, section | {"zone": "America/Denver"}))
        expected = rows.rolling("at", period="3d", closed="left").agg(pl.len())["len"]
        self.assertEqual(self.prepared()["r_count_3d"].to_list(), expected.to_list())
        self.assertIn("America/Denver", self.run_history({"r": rows}, section | {"zone": "Denver"}, [2]))

    def test_keys_are_never_rounded(self):
        rows, count = one_event_each([2**53, 2**53 + 1, 7], self.LATER), {"e": {"count": True}}
        self.run_history({"r": rows, "e": one_event_each([7.0, 7.5, float("nan")])}, count)
        self.assertEqual(self.prepared().select("k", "e_count_all").rows(), [(2**53, 0), (2**53 + 1, 0), (7, 1)])
        self.run_history({"r": rows, "e": one_event_each([Decimal(2**53 + 1), Decimal("6.6")])}, count)
        self.assertEqual(self.prepared()["e_count_all"].to_list(), [0, 1, 0])
        error = self.run_history({"r": rows, "e": one_event_each([2.0**53])}, count, [1, 2])
        self.assertIn("column `k` of `e` contains the key 9007199254740992", error)
        error = self.run_history({"r": rows, "e": one_event_each([dt.date(2026, 1, 1)])}, count, [2])
        self.assertIn("cannot be matched", error)

    def test_numbers_are_seconds_since_1970(self):
        draw = random.Random(50)
        rows, events = (random_table(draw, count, "UTC", "2026-05-01", "us") for count in (60, 200))
        events = events.with_columns(v=pl.col("id") / 2)
        expected = expected_features(rows, events, "e", "UTC", ["1d"], []).select("id", "e_sum_v_1d", "e_days_since")
        seconds = pl.col("at").dt.epoch("s")
        tables = {"r": rows.with_columns(seconds), "e": events.with_columns(seconds.cast(pl.Float64))}
        warnings = self.run_history(tables, {"windows": "1d", "e": {"sum": "v", "since": True}})
        self.assertIn("column `at` of `r` holds numbers, which are read as seconds since 1970", warnings)
        assert_frame_equal(self.prepared().select(expected.columns), expected, rel_tol=1e-12)

    def test_unusable_times_are_rejected_by_name(self):
        rows, count = one_event_each([1], self.LATER), {"e": {"count": True}}
        error = self.run_history({"r": rows, "e": one_event_each([1], 20260501)}, count, [1, 2])
        self.assertIn("column `at` of `e` contains 20260501, which looks like a date", error)
        error = self.run_history({"r": rows, "e": one_event_each([1], dt.date(1, 1, 1))}, count, [1, 2])
        self.assertIn("column `at` of `e` contains 0001-01-01", error)
        error = self.run_history({"r": one_event_each([1], dt.date(9999, 12, 31)), "e": rows}, count, [1, 2])
        self.assertIn("column `at` of `r` contains 9999-12-31", error)

    def test_look_ahead_check_accepts_events_outside_the_supported_years(self):
        days = [dt.date(2026, 5, day) for day in range(1, 21)]
        rows = pl.DataFrame({"k": 1, "at": days}).with_row_index("id")
        events = pl.DataFrame({"k": 1, "at": [dt.date.min, *days, dt.date.max]})
        section = {"e": {"count": True, "where": "at > DATE '1700-01-01'"}}
        self.run_history({"r": rows, "e": events}, section, columns={"key": "id"}, checks=["no_look_ahead"])
        self.assertEqual(self.prepared()["e_count_all"].to_list(), list(range(20)))

    def test_dates_stored_as_strings_or_midnights_get_a_warning(self):
        days = pl.date_range(dt.date(2026, 5, 1), dt.date(2026, 5, 4), eager=True)
        rows, count = one_event_each([1], dt.datetime(2026, 5, 3, 9)), {"e": {"count": True}}
        midnights = days.cast(pl.Datetime("us"))
        for evidence, times in [
            ("holds strings", days.cast(pl.String)),
            ("seems to hold dates", midnights),
            ("seems to hold dates", midnights.dt.replace_time_zone("Asia/Tokyo")),
            (None, midnights + dt.timedelta(hours=1)),
        ]:
            with self.subTest(times.dtype):
                for name, table in [("r", rows), ("e", pl.DataFrame({"k": 1, "at": times}))]:
                    table.write_parquet(self.folder / f"{name}.parquet")
                paths = {name: {"path": f"{name}.parquet", "time": "at"} for name in "re"}
                self.write("job", tables=paths, history={"rows": "r", "by": "k", **count})
                warnings = " ".join(self.ask("plan job.yaml")["warnings"])
                self.assertEqual("sees all events of its day" in warnings, evidence is not None)
                self.assertIn(evidence or "", warnings)


class LookAhead(HistoryCase):
    DAYS = pl.date_range(dt.date(2026, 5, 1), dt.date(2026, 5, 20), eager=True)
    ROWS = pl.DataFrame({"k": 1, "at": DAYS}).with_row_index("id")

    def check_total(self, times, code):
        """Checks a feature that counts all events, including future ones, and returns the error."""
        events = pl.DataFrame({"k": 1, "at": times})
        prepare = "SELECT r.*, n FROM r JOIN (SELECT k, count(*) AS n FROM e GROUP BY k) USING (k)"
        sections = {"prepare": prepare, "columns": {"key": "id"}, "checks": ["no_look_ahead"]}
        for name, table in [("r", self.ROWS), ("e", events)]:
            table.write_parquet(self.folder / f"{name}.parquet")
        self.write("job", tables={name: {"path": f"{name}.parquet", "time": "at"} for name in "re"}, **sections)
        return self.sheaf("run job.yaml --workers 1", [code]).stderr.decode()

    def test_tables_are_cut_by_seconds_of_any_numeric_type(self):
        seconds = self.DAYS.dt.epoch("s")
        with_nan = pl.concat([seconds.cast(pl.Float64), pl.Series([float("nan")])])
        for times in [seconds, seconds.cast(pl.Int32), with_nan]:
            with self.subTest(times.dtype):
                # The first cut is at the median day, so its rows and all earlier ones lose events.
                self.assertIn("`n` depends on future data in 11 of 20 rows", self.check_total(times, 8))

    def test_numbers_that_are_not_seconds_are_rejected(self):
        self.assertRegex(self.check_total(self.DAYS.dt.epoch("ms"), 1), "`at` of `e` contains .*to_timestamp_millis")
        self.assertIn("looks like a date", self.check_total(self.DAYS.dt.strftime("%Y%m%d").cast(pl.Int32), 1))

    def test_events_before_the_local_midnight_are_not_the_future(self):
        hours = pl.datetime_range(dt.date(2026, 4, 28), dt.date(2026, 5, 23), "1h", time_zone="UTC", eager=True)
        events, zone = pl.DataFrame({"k": 1, "at": hours}), "America/New_York"
        section = {"zone": zone, "e": {"count": True}}
        self.run_history({"r": self.ROWS, "e": events}, section, columns={"key": "id"}, checks=["no_look_ahead"])
        expected = [
            (hours.dt.convert_time_zone(zone) < midnight).sum() for midnight in local_midnights(self.DAYS, zone)
        ]
        self.assertEqual(self.prepared()["e_count_all"].to_list(), expected)
