"""Queries of a recommender: top-k recommendations, similar users or items, and factors."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa

from ._frames import convert_like, is_frame, is_pandas, to_table

if TYPE_CHECKING:
    from ._model import Model


class RecommenderQueries(ABC):
    """The methods of `Model` that only a recommender supports."""

    @abstractmethod
    def _current_version(self) -> Model:
        """Returns the version that the model's reference names now."""

    def recommend_items(self, users: Any, top: int = 10) -> Any:
        """Finds the best items for each user, excluding those that the user has in the training rows.

        Parameters
        ----------
        users
            The keys as a list, an array or a Series, or a DataFrame with the model's user column. The job's `prepare`
            query is not applied to them.
        top
            The number of items per user, at most 1,000.

        Returns
        -------
        DataFrame
            One row for each input row, with the user and the lists `recommendations` and `scores`, best first. A pandas
            or polars input gives a frame of that library, and any other input gives an Arrow table.
        """
        return self._query("user", users, ["--recommend=items", f"--top={top}"])

    def recommend_users(self, items: Any, top: int = 10) -> Any:
        """Finds the best users for each item. The result has the same form as that of `recommend_items`.

        Parameters
        ----------
        items
            The keys as a list, an array or a Series, or a DataFrame with the model's item column.
        top
            The number of users per item, at most 1,000.
        """
        return self._query("item", items, ["--recommend=users", f"--top={top}"])

    def similar_items(self, items: Any, top: int = 10) -> Any:
        """Finds each item's nearest neighbors by cosine similarity, as the list columns `similar` and `scores`.

        Parameters
        ----------
        items
            The keys as a list, an array or a Series, or a DataFrame with the model's item column.
        top
            The number of neighbors per item, at most 1,000.
        """
        return self._query("item", items, ["--similar=items", f"--top={top}"])

    def similar_users(self, users: Any, top: int = 10) -> Any:
        """Finds each user's nearest neighbors by cosine similarity, as the list columns `similar` and `scores`.

        Parameters
        ----------
        users
            The keys as a list, an array or a Series, or a DataFrame with the model's user column.
        top
            The number of neighbors per user, at most 1,000.
        """
        return self._query("user", users, ["--similar=users", f"--top={top}"])

    def item_factors(self, items: Any) -> Any:
        """Returns the items with the list column `factors`, which is null for an unknown item.

        Parameters
        ----------
        items
            The keys as a list, an array or a Series, or a DataFrame with the model's item column.
        """
        return self._query("item", items, ["--factors=items"])

    def user_factors(self, users: Any) -> Any:
        """Returns the users with the list column `factors`, which is null for an unknown user.

        Parameters
        ----------
        users
            The keys as a list, an array or a Series, or a DataFrame with the model's user column.
        """
        return self._query("user", users, ["--factors=users"])

    def _query(self, role: Literal["user", "item"], keys: Any, options: list[str]) -> Any:
        version = self._current_version()
        column = (version.record.get("job") or {}).get("columns", {}).get(role)
        if not column:
            raise TypeError(f"{version.reference} is not a recommender; call predict(), or train a model with `als`")
        return convert_like(keys, version._score_stream(_to_key_table(keys, column), None, options))


def _to_key_table(keys: Any, column: str) -> pa.Table:
    """Converts keys, or a frame that has them in `column`, to a table with only that column."""
    if isinstance(keys, (pa.Array, pa.ChunkedArray)):
        return pa.table({column: keys})
    if len(getattr(keys, "shape", ())) == 1:
        # A series or an array holds the keys whatever its name is.
        return to_table(keys.to_frame(name=column) if hasattr(keys, "to_frame") else {column: keys}, index=False)
    if is_frame(keys) or isinstance(keys, Mapping):
        table = to_table(keys[[column]] if is_pandas(keys) and column in keys else keys, index=column.__eq__)
        if column not in table.column_names:
            raise ValueError(f"the frame has no column {column!r}; rename the column of the keys, or pass it alone")
        return table.select([column])
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        raise TypeError(f"expected a list of keys or a frame, not {keys!r}; for one key, pass [{keys!r}]")
    values = list(keys)
    try:
        return pa.table({column: values})
    except OverflowError:
        # Arrow infers int64 for all Python integers.
        return pa.table({column: pa.array(values, pa.decimal128(38, 0))})
