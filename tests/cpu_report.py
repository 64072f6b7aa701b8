"""A pytest plugin that reports the CPU time of each test.

A test is charged for everything that its pytest process and that process's descendants use while it runs. That includes
starting a shared server, if it is the first to need it.
"""

import dataclasses
import time
from collections.abc import Generator
from typing import Any

import cpu_time
import pytest


class CpuReport:
    def __init__(self) -> None:
        cpu_time.adopt_orphans()
        self.costs: list[cpu_time.Cost] = []
        self.cpu = self.child_cpu = 0.0
        self.wall = time.monotonic()

    def cost_since_last(self, test: str) -> cpu_time.Cost:
        child_cpu = cpu_time.of_descendants()
        cpu = time.process_time() + child_cpu
        wall = time.monotonic()
        directory = test.partition("::")[0].rpartition("/")[0]
        cost = cpu_time.Cost(directory, test, cpu - self.cpu, child_cpu - self.child_cpu, wall - self.wall)
        self.cpu, self.child_cpu, self.wall = cpu, child_cpu, wall
        return cost

    def pytest_collection_finish(self) -> None:
        self.unreported = [self.cost_since_last("e2e/(start-up and collection)")]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, Any]:
        report = yield
        if report.when == "teardown":
            # pytest-xdist sends a report's attributes to the main process, if they are plain data.
            report.costs = [dataclasses.asdict(cost) for cost in [*self.unreported, self.cost_since_last(item.nodeid)]]
            self.unreported = []
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.costs += [cpu_time.Cost(**fields) for fields in getattr(report, "costs", [])]

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self.costs:
            terminalreporter.section("CPU time")
            terminalreporter.line("\n".join(cpu_time.report("e2e", self.costs)))
