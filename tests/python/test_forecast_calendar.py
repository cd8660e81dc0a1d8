"""The calendar of a forecast: future times compared with pandas, absent periods, holidays and warnings."""

import numpy as np
import pandas as pd
from forecast_case import BOOSTING, LINEAR, ForecastCase
from pandas.tseries.offsets import BusinessHour, CustomBusinessDay, DateOffset

BERLIN = "Europe/Berlin"
CLOCK_CHANGES = {
    BERLIN: ["2024-03-31 01:00", "2024-10-27 01:00"],
    "America/New_York": ["2024-03-10 07:00", "2024-11-03 06:00"],
    "Australia/Lord_Howe": ["2024-04-06 15:00", "2024-10-05 15:30"],
}


def make_series(*series):
    """Returns one shop with about 100 units for each list of times."""
    rows = pd.concat([pd.DataFrame({"shop": shop, "day": times}) for shop, times in enumerate(series)])
    return rows.assign(units=100 + np.random.default_rng(0).normal(size=len(rows))).reset_index(drop=True)


class Calendars(ForecastCase):
    def run_job(self, rows, forecast, holidays=None, **sections):
        """Trains the model `calendar`, and returns the job's result."""
        tables = {"rows": rows} | ({} if holidays is None else {"holidays": holidays})
        for name, table in tables.items():
            table.to_parquet(self.folder / f"{name}.parquet", index=False)
        defaults = {
            "tables": {name: f"{name}.parquet" for name in tables},
            "columns": {"target": "units", "time": "day", "group": "shop"},
            "train": LINEAR,
            "evaluate": {"prediction_intervals": False},
            "publish": {"alias": "production"},
        }
        self.write("calendar", forecast=forecast, **(defaults | sections))
        return self.ask("run calendar.yaml --workers 1")

    def predict(self, rows, flags=""):
        """Returns the forecasts and the warnings."""
        rows.to_parquet(self.folder / "history.parquet", index=False)
        result = self.ask(f"predict calendar --table rows=history.parquet --to future {flags}")
        return self.read("future"), "\n".join(result["warnings"])

    def check_future_times(self, name, offsets, zone, length):
        """Trains on the first offset. Each series ends a random number of periods around a clock change."""
        random = np.random.default_rng(0)
        series = []
        for offset in offsets:
            for change in CLOCK_CHANGES[zone or BERLIN] * 6:
                start = pd.Timestamp(change, tz="UTC").tz_convert(zone)
                if name not in ("hour", "15min", "6h", "10s"):
                    start = start.normalize()
                if isinstance(offset, int):  # a day of the month
                    months = pd.date_range(end=start, periods=length + 18, freq="MS")[random.integers(12) :]
                    series.append([month + DateOffset(day=offset) for month in months[: length + 6]])
                    continue
                before = pd.date_range(end=start, periods=length + random.integers(-6, 8), freq=offset)
                series.append(pd.date_range(before[0], periods=length + 6, freq=offset))
        history = make_series(*(times[:length] for times in series))
        self.assertEqual(self.run_job(history[history.shop == 0], {"horizon": 6})["forecast"]["frequency"], name)
        future, warnings = self.predict(history)
        expected = make_series(*(times[length:] for times in series))
        self.assertEqual(list(pd.to_datetime(future.day, utc=True)), list(pd.to_datetime(expected.day, utc=True)))
        self.assertEqual(list(future.forecast_step), [1, 2, 3, 4, 5, 6] * len(series))
        self.assertNotRegex(warnings, "no row|frequency")

    def test_future_months_equal_pandas(self):
        self.check_future_times("month", ["BME", "BMS", "MS", "ME", 15, 29, 30], BERLIN, 26)

    def test_future_times_equal_pandas_in_full_tier(self):
        for case in [
            ("10s", ["10s"], None, 30),
            ("15min", ["15min"], "Australia/Lord_Howe", 30),
            ("hour", ["h"], "America/New_York", 30),
            ("6h", ["6h"], BERLIN, 30),
            ("hour, 40 per week", [BusinessHour()], BERLIN, 130),
            ("day", ["D"], "America/New_York", 30),
            ("business_day", ["B"], "Australia/Lord_Howe", 30),
            ("day, 5 per week", [CustomBusinessDay(weekmask="Sun Mon Tue Wed Thu")], None, 30),
            ("week", ["W-SUN", "W-WED"], BERLIN, 30),
            ("30d", ["30D"], None, 14),
            ("28d", ["4W"], BERLIN, 30),
            ("quarter", ["BQE", "BQS", "QS", "QE", "QE-FEB"], "America/New_York", 20),
            ("year", ["BYE", "BYS", "YS", "YE", "YE-FEB"], BERLIN, 20),
        ]:
            with self.subTest(case[0]):
                self.check_future_times(*case)

    def test_seasons_follow_the_wall_clock_in_full_tier(self):
        ends = ["2024-03-31 06:00", "2024-04-02 06:00", "2024-10-27 07:00", "2024-10-29 06:00"]
        rows = make_series(*(pd.date_range(end=end, periods=240, freq="h", tz=BERLIN) for end in ends))
        rows["units"] += 100 * rows.day.dt.hour.between(9, 17)
        rows["day"] = rows.day.dt.tz_convert("UTC")
        self.run_job(rows, {"horizon": 4, "zone": BERLIN})
        future, _ = self.predict(rows)
        is_open = future.day.dt.tz_convert(BERLIN).dt.hour >= 9
        np.testing.assert_allclose(future.prediction, 100 + 100 * is_open, atol=15)

    def test_backtests_and_predictions_report_what_does_not_fit(self):
        days = pd.bdate_range("2024-01-01", periods=41).date  # until a Monday
        rows = make_series(days, np.delete(days, [5, 38]), days[:20], days[-2:])
        result = self.run_job(rows, {"horizon": 1}, split={"by": "time", "test": 3})
        self.assertEqual((result["forecast"]["frequency"], result["forecast"]["seasons"]), ("business_day", [5, 260]))
        self.assertEqual(result["rows"]["test"], (rows.day >= days[-3]).sum() - 2)
        warnings = "\n".join(result["warnings"])
        self.assertIn("left out of the backtests: 2 in 2 of 4 series", warnings)
        self.assertIn("left out of `mase`: 1 in 1 of 4 series, such as `3`", warnings)
        self.assertIn("have no row: 2 in 1 of 4 series, such as `1`", warnings)
        self.assertIn(
            f"ended before {days[-1]}: 1 of 4 series, such as `2`, whose forecast starts at {days[20]}", warnings
        )

        months = pd.date_range(end=days[-1], periods=12, freq="BMS").date
        history = make_series(days, months, pd.date_range(end=days[-1], periods=7).date, days[:20])
        _, warnings = self.predict(history)
        self.assertRegex(warnings, "lower frequency.*: 1 of 4 series, such as `1`")
        self.assertRegex(warnings, "outside the model's periods.*: 2 in 1 of 4 series, such as `2`")
        self.assertRegex(warnings, "ended before.*such as `3`")
        self.assertEqual(self.predict(history, "--workers 2")[1], warnings)

    def test_folds_count_business_days_in_full_tier(self):
        rows = make_series(*[pd.bdate_range("2024-01-01", periods=42).date] * 3)
        result = self.run_job(rows, {"horizon": 1}, split={"by": "time", "test": 1, "folds": 3})
        self.assertEqual(result["folds"]["rows"], [3, 3, 3])

    def test_absent_zeros_equal_written_zeros(self):
        days = pd.date_range("2024-01-01", periods=60).date
        rows = make_series(*[days] * 8)
        rows["units"] = np.random.default_rng(0).poisson(0.5, len(rows)) + (rows.day == days[0])
        sales = rows[rows.units > 0]
        result = self.run_job(sales, {"horizon": 3, "absent": "zero"}, split={"by": "time", "test": 3})
        self.assertEqual(result["rows"]["test"], 8 * 3)
        future, warnings = self.predict(sales)
        self.assertEqual(warnings, "")
        pd.testing.assert_frame_equal(future, self.predict(rows)[0], check_exact=True)

    def test_holidays_and_closed_days_in_full_tier(self):
        days = pd.date_range("2024-01-01", periods=200)
        dates = days[[*np.random.default_rng(0).choice(190, 16, replace=False), 197]]
        holidays = pd.DataFrame({"day": dates.date, "name": "King's Day"})
        open_days = pd.date_range(days[0], days[-1], freq=CustomBusinessDay(holidays=list(dates)))
        rows = make_series(days.date, days.date, open_days.date)
        rows["units"] += 60 * rows.day.isin(holidays.day)
        is_past = rows.day < days[194].date()
        forecast = {"horizon": 6, "holidays": "holidays"}
        result = self.run_job(rows[is_past], forecast, holidays, train=BOOSTING | {"trees": 60})
        self.assertNotRegex("\n".join(result["warnings"]), "no row|does not read")

        with self.assertRaisesRegex(AssertionError, "keeps the holidays"):
            self.predict(rows, "--table holidays=holidays.parquet")
        (self.folder / "holidays.parquet").rename(self.folder / "newer.parquet")
        self.write("replaced", model="calendar@production", tables={"holidays": "newer.parquet"})
        with self.assertRaisesRegex(AssertionError, "keeps the holidays"):
            self.sheaf("run replaced.yaml --workers 1")
        future, warnings = self.predict(rows[is_past])
        self.assertEqual(list(future.day), list(rows.day[~is_past]))
        np.testing.assert_allclose(future.prediction, rows.units[~is_past], atol=20)
        self.assertIn("not forecast: 3 in 1 of 3 series, such as `2`", warnings)
        self.assertNotIn("at most twice", warnings)
        _, warnings = self.predict(make_series(days[189:194].date))
        self.assertIn("holidays that the series has seen at most twice: 1 in 1 of 1 series", warnings)
        _, warnings = self.predict(make_series(pd.date_range("2025-06-01", periods=30).date))
        self.assertIn(f"no holiday after {dates[-1].date()}", warnings)

    def test_closed_horizons_and_unlisted_holidays_are_reported_in_full_tier(self):
        rows = make_series(*(pd.date_range("2021-12-01", "2021-12-31", freq=code).date for code in "DB"))
        holidays = pd.DataFrame({"day": pd.to_datetime(["2021-01-01", "2021-12-26"])})
        self.run_job(rows, {"horizon": 2, "absent": "closed", "holidays": "holidays"}, holidays)
        future, warnings = self.predict(rows)
        self.assertEqual(list(future.shop), [0, 0])
        self.assertIn("closed for the whole horizon, and get no forecast: 1", warnings)
        self.assertIn("no holiday after 2021-12-26, but is used until 2022-01-02", warnings)

    def test_missing_weekends_are_forecast_in_full_tier(self):
        rows = make_series(pd.bdate_range(end="2024-03-01", periods=40).date)
        self.run_job(rows, {"horizon": 3, "absent": "missing"})
        future, warnings = self.predict(rows)
        self.assertEqual((list(future.day), warnings), (list(pd.date_range("2024-03-02", periods=3).date), ""))

    def test_null_plans_and_a_new_zone_are_reported_in_full_tier(self):
        days = pd.date_range("2024-01-01", periods=30)
        rows = make_series(days, days).assign(price=np.resize([8, 9, 10.0], 60), discount=np.resize([1, np.nan], 60))
        rows.loc[rows.day >= days[-3], "units"] = np.nan
        self.run_job(rows, {"horizon": 3, "known": ["price", "discount"]}, train=BOOSTING)
        self.assertNotRegex(self.predict(rows)[1], "with a null|time zone|far outside")

        rows.loc[29, "price"] = 5
        self.assertRegex(self.predict(rows)[1], "far outside the series' past values: 1 in 1 of 2 series, such as `0`")

        rows.loc[58:, "price"] = np.nan
        rows["day"] = rows.day.dt.tz_localize(BERLIN)
        for flags in ("", "--workers 1"):
            _, warnings = self.predict(rows, flags)
            self.assertIn("null in `forecast.known`: 2 in 1 of 2 series, such as `1`", warnings)
            self.assertIn(f"`day` has the time zone {BERLIN}, but the model", warnings)

    def test_times_without_the_stored_zone_are_reported_in_full_tier(self):
        rows = make_series(pd.date_range("2024-06-01", periods=60, freq="h", tz=BERLIN))
        self.run_job(rows, {"horizon": 2})
        for zone, message in [(None, "states no time zone"), ("Asia/Tokyo", "has the time zone Asia/Tokyo")]:
            _, warnings = self.predict(rows.assign(day=rows.day.dt.tz_localize(None).dt.tz_localize(zone)))
            self.assertRegex(warnings, f"{message}.*counts days and seasons in {BERLIN}")
        for zone in (BERLIN, "UTC"):
            self.assertNotIn("time zone", self.predict(rows.assign(day=rows.day.dt.tz_convert(zone)))[1])

    def test_weekly_totals_between_absent_zeros_are_reported_in_full_tier(self):
        days = pd.date_range(end="2024-03-31", periods=60).date
        self.run_job(make_series(days), {"horizon": 2, "absent": "zero"})
        _, warnings = self.predict(make_series(days, days[::7], days[::15]))
        self.assertRegex(warnings, "lower frequency.*: 1 of 3 series, such as `1`")

    def test_errors_name_the_cause_in_full_tier(self):
        rows = make_series(pd.date_range("2024-01-01", periods=30).date)
        for table, forecast, holidays, message in [
            (rows, {"zone": "Berlin"}, None, "Europe/Berlin"),
            (rows, {"holidays": "feasts"}, None, "unknown table `feasts`"),
            (rows, {"holidays": "holidays"}, rows, "one column of dates"),
            (rows.assign(price=1), {"absent": "zero", "known": "price"}, None, "without a row has no values"),
            (make_series(pd.date_range("2024", periods=30, freq="SMS")), {}, None, "fixed duration or whole months"),
            (make_series(pd.date_range("2024", periods=30, freq="100ms")), {}, None, "at least a second"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(AssertionError, message):
                self.run_job(table, {"horizon": 2} | forecast, holidays)
