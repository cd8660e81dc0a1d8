"""Forecasts of rare events, level shifts and stale series. Expected values are the means that generate the rows."""

import itertools

import numpy as np
import pandas as pd
from forecast_case import BOOSTING, LINEAR, ForecastCase

DEFAULT = {"algorithm": "gradient_boosting", "task": "regression"}
COLUMNS = {"target": "units", "time": "day", "group": "shop"}
# The periods of a season of 52 weeks, and the horizon.
CALENDARS = {"W": (52, 13), "D": (364, 28)}
# The weeks by which a moving holiday precedes its date in the forecast, from the latest year.
MOVES = [0, 3, -2, 1, -1]


def to_rows(days, means, noise, **others):
    """Returns one series for each row of `means`, with proportional noise."""
    units = means * (1 + noise * np.random.default_rng(7).normal(size=means.shape))
    shops = len(means)
    columns = {name: np.tile(values, shops) for name, values in {"day": days.date, **others}.items()}
    return pd.DataFrame({"shop": np.repeat(range(shops), len(days)), "units": units.ravel(), **columns})


class Events(ForecastCase):
    def run_job(self, rows, horizon, known=None, holidays=None, train=DEFAULT):
        """Forecasts the last `horizon` days of the rows. Returns the forecasts and the warnings."""
        is_past = rows.day < sorted(set(rows.day))[-horizon]
        tables = {"rows": rows.assign(units=rows.units.where(is_past)) if known else rows[is_past]}
        forecast = {"horizon": horizon} | ({"known": known} if known else {})
        if holidays is not None:
            tables = {"holidays": pd.DataFrame({"day": holidays})} | tables
            forecast["holidays"] = "holidays"
        for name, table in tables.items():
            table.to_parquet(self.folder / f"{name}.parquet", index=False)
        sections = {"columns": COLUMNS, "forecast": forecast, "train": train, "predict": {"to": "future"}}
        paths = {name: f"{name}.parquet" for name in tables}
        self.write("events", tables=paths, publish={"alias": "production"}, **sections)
        warnings = self.ask("run events.yaml --workers 1")["warnings"]
        return self.read("future"), "\n".join(warnings)

    def check_event(self, frequency, years, marker, factor, month=11, moves=False, train=DEFAULT):
        """An event in the middle of the horizon has occurred in each of the earlier `years`."""
        season, horizon = CALENDARS[frequency]
        after = horizon // 2
        end = pd.date_range(f"2024-{month}-10", periods=after + 1, freq=frequency)[-1]
        days = pd.date_range(end=end, periods=years * season + season // 2 + horizon, freq=frequency)
        event = days[-after - 1]
        if marker == "date":
            dates = [event - pd.DateOffset(years=year) for year in range(years + 1)]
        else:
            dates = [event - pd.Timedelta(weeks=52 * year + moves * MOVES[year]) for year in range(years + 1)]
        is_event = days.isin(dates)
        pattern = (1 + 0.1 * np.cos(days.day_of_year.to_numpy() * 2 * np.pi / 365)) * (
            1 + 0.2 * (days.day_of_week == 5)
        )
        means = np.outer(np.geomspace(50, 500, 8 if frequency == "W" else 4), pattern * np.where(is_event, factor, 1))
        known = {"flag": {"event": 1 * is_event}, "text": {"event": np.where(is_event, "fair", "none")}}.get(marker, {})
        holidays = pd.DatetimeIndex(dates).date if marker == "holiday" else None
        future, warnings = self.run_job(to_rows(days, means, 0.03, **known), horizon, list(known), holidays, train)

        # This also checks that no trace of a moving event remains at its earlier dates.
        ratios = future.prediction.to_numpy().reshape(len(means), horizon) / means[:, -horizon:]
        np.testing.assert_allclose(ratios.mean(axis=0), 1, atol=0.1)
        self.assertNotIn("beyond", warnings)
        self.assertEqual("seen only once" in warnings, marker is None and years == 1, warnings)

    def test_a_flagged_peak_is_counted_once(self):
        self.check_event("W", 1, "flag", 1.8)

    def test_a_peak_that_all_series_had_last_year_is_repeated(self):
        self.check_event("W", 1, None, 1.8, train=BOOSTING)

    def test_a_daily_peak_in_its_third_year_in_full_tier(self):
        self.check_event("D", 2, None, 3, train=BOOSTING)

    def test_weekly_events_at_every_age_and_season_in_full_tier(self):
        kinds = [(None, False), ("flag", False), ("flag", True), ("text", True), ("holiday", True)]
        for index, ((marker, moves), years) in enumerate(itertools.product(kinds, [1, 2, 3, 4])):
            with self.subTest(marker=marker, moves=moves, years=years):
                self.check_event("W", years, marker, [0.4, 2][(index + index // 4) % 2], 1 + index % 12, moves)

    def test_daily_events_at_every_age_and_season_in_full_tier(self):
        for index, (marker, years) in enumerate(
            [(None, 1), (None, 3), ("date", 2), ("date", 4), ("flag", 2), ("text", 1), ("holiday", 1), ("holiday", 3)]
        ):
            with self.subTest(marker=marker, years=years):
                moves = marker not in (None, "date")
                self.check_event("D", years, marker, [2.5, 0.4][index % 2], 1 + 5 * index % 12, moves)

    def test_other_learners_count_an_event_once_in_full_tier(self):
        auto = {"algorithm": "auto", "trials": 2, "algorithms": ["gradient_boosting", "linear"]}
        for train in (LINEAR, DEFAULT | {"objective": "poisson"}, auto):
            with self.subTest(train):
                self.check_event("W", 1, "flag", 1.8, train=train)

    def test_a_shared_peak_that_the_year_before_lacks_is_not_repeated_in_full_tier(self):
        days = pd.date_range("2021-01-03", periods=140, freq="W")
        means = np.tile(np.where(np.arange(140) == 133 - 52, 180.0, 100), (8, 1))
        future, warnings = self.run_job(to_rows(days, means, 0.03), 13)
        self.assertLess(future.groupby("day").prediction.mean().max(), 120)
        self.assertIn("seen only once: 8 in 8 of 8 series", warnings)

    def test_a_monthly_peak_is_not_repeated_after_52_weeks_in_full_tier(self):
        days = pd.date_range("2022-01-03", periods=500)
        means = np.tile(np.where(days.day == 1, 200.0, 100), (4, 1))
        future, _ = self.run_job(to_rows(days, means, 0.03), 28)
        np.testing.assert_allclose(future.groupby("day").prediction.mean(), means[0, -28:], rtol=0.25)

    def test_a_new_level_is_followed(self):
        days = pd.date_range("2023-01-02", periods=114)
        means = np.tile(100.0 + 30 * (days.day_of_week == 5), (6, 1))
        for shop, (factor, age) in enumerate([(2, 10), (0.5, 10), (2, 6), (2, 25)]):
            means[shop, 100 - age :] *= factor
        future, _ = self.run_job(to_rows(days, means, 0.08), 14, train=BOOSTING)
        np.testing.assert_allclose(future.groupby("shop").prediction.mean(), means[:, 100:].mean(axis=1), rtol=0.1)

    def check_coverage(self, phase, growth, horizon, train):
        """Two and a half years of weekly rows, whose noise does not follow the season."""
        weeks = np.arange(130 + horizon)
        means = np.tile(100 + growth * weeks + 50 * np.sin(weeks * np.pi / 26 + phase), (20, 1))
        rows = to_rows(pd.date_range("2021-01-03", periods=len(weeks), freq="W"), means, 3 / means)
        future, _ = self.run_job(rows, horizon, train=train)
        actual = rows.groupby("shop").units.tail(horizon).to_numpy()
        coverage = ((future.prediction_lower <= actual) & (actual <= future.prediction_upper)).mean()
        self.assertTrue(0.8 < coverage < 0.98, coverage)

    def test_intervals_cover_the_trough_of_a_season(self):
        self.check_coverage(0, 0, 13, BOOSTING)

    def test_intervals_cover_every_season_in_full_tier(self):
        for quarter in range(4):
            with self.subTest(quarter):
                self.check_coverage(quarter * np.pi / 2, 0.3, 13 * (1 + quarter % 2), DEFAULT)

    def test_stale_series_are_skipped_and_counted(self):
        days = pd.date_range("2024-01-01", periods=40)
        rows = to_rows(days, np.full((6, 40), 100.0), 0.03, price=np.resize([8.0, 9, 10], 40))
        # Two series have ended, one has future rows after a long gap, and one has no history.
        is_ended = (rows.shop < 2) & (rows.day > days[20].date())
        is_gap = (rows.shop == 2) & rows.day.between(days[20].date(), days[36].date())
        rows.loc[rows.shop == 3, "units"] = np.nan
        rows = rows[~is_ended & ~is_gap]
        future, warnings = self.run_job(rows, 3, known="price", train=LINEAR)
        self.assertEqual(list(future.shop), [4, 4, 4, 5, 5, 5])
        result = self.ask("predict events --table rows=rows.parquet --to again")
        pd.testing.assert_frame_equal(self.read("again"), future, check_exact=True)
        self.assertEqual(len(result["warnings"]), 2, result["warnings"])
        for text in (warnings, "\n".join(result["warnings"])):
            self.assertRegex(text, "skipped.*no values of `forecast.known`.*: 3 of 6 series, such as `0`")
            self.assertRegex(text, "skipped.*no observed value.*: 1 of 6 series, such as `3`")
        with self.assertRaisesRegex(AssertionError, "no series can be forecast: 3 of 4 series"):
            self.forecast("events", pd.read_parquet(self.folder / "rows.parquet").query("shop < 4"))

    def test_forecasts_far_beyond_the_past_are_reported(self):
        """One series has risen from 10 to 100, and will reach 190."""
        means = np.stack([np.full(60, 50.0), 10 + 3.1 * np.arange(60)])
        rows = to_rows(pd.date_range("2024", periods=60), means, 0.01)
        future, warnings = self.run_job(rows, 30, train=LINEAR)
        past = rows.units[60:90]
        expected = (future.prediction > past.max() + 0.4 * np.ptp(past)).sum()
        self.assertIn(f"far beyond every past value of their series: {expected}, such as in `1`", warnings)
        result = self.ask("predict events --table rows=rows.parquet --to again")
        self.assertIn(result["warnings"][0], warnings)
