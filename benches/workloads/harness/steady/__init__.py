"""The stream of `steady`, its targets and its report."""
