"""TPC-H's data, and the comparisons of `tpch`."""
