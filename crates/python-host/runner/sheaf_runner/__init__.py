"""The program that runs user code in a subprocess of `sheaf`, in which this package is embedded."""
