"""`python -m sheaf.spark`, which `sheaf spark-submit` runs."""

from ._launcher import main

main()
