"""The verdict on given figures. Nothing is measured here."""

import pytest
from figures import CPU, FAILED, FIGURES, READ, Measurement
from prices import Price
from report import report
from verdict import Comparison

STEP = "moved parent"


def day(figures=(), failure="", step=STEP):
    zeros = dict.fromkeys(FIGURES, 0)
    steps = {name: Measurement(zeros) for name in ["start", "idle", STEP]}
    return steps | {step: Measurement(zeros | dict(figures), failure)}


def worse(before, after, commit=""):
    findings = Comparison("sqlite-serve", commit, before, after).findings()
    return [(finding.step, finding.figure) for finding in findings if not finding.accepted_reason]


@pytest.mark.parametrize("figure", FIGURES)
def test_each_figure_can_fail(figure):
    assert worse([day({figure: 100})], [day({figure: 200})]) == [(STEP, figure)]
    assert worse([day({figure: 100})], [day({figure: 100})]) == []


def test_ignores_large_ratios_below_the_floor():
    assert worse([day({CPU: 0.001})], [day({CPU: 0.02})]) == []


def test_another_round_clears_noise():
    comparison = Comparison("", "", [day({CPU: 1})], [day({CPU: 3})])
    assert comparison.steps_to_repeat() == ["start", STEP]
    comparison.before.append(day({CPU: 1}))
    comparison.after.append(day({CPU: 1}))
    assert comparison.findings() == []


def test_no_round_clears_a_failure():
    assert worse([day(), day()], [day(failure="differs"), day()]) == [(STEP, None)]
    assert worse([day(), day()], [day({FAILED: 1}), day()]) == [(STEP, FAILED)]


def test_only_equal_failures_tie():
    assert worse([day(failure="differs")], [day(failure="differs")]) == []
    assert worse([day(failure="differs")], [day({CPU: 9})]) == []
    assert worse([day(failure="differs")], [day(failure="exited")]) == [(STEP, None)]


def test_reports_periodic_work_once():
    after = day({READ: 20}) | {"idle": day({READ: 40})[STEP]}
    assert worse([day()], [after]) == [("idle", READ)]


def test_earlier_idle_waste_excuses_nothing():
    assert worse([day({READ: 600}, step="idle")], [day({READ: 500})]) == [(STEP, READ)]


@pytest.mark.parametrize("bad", [day({CPU: 9}), day(failure="differs")])
def test_one_bad_round_before_excuses_nothing(bad):
    assert worse([day({CPU: 1}), day({CPU: 1}), bad], [day({CPU: 3})] * 3) == [(STEP, CPU)]


def test_a_price_covers_only_its_release(monkeypatch):
    monkeypatch.setattr("prices.PRICES", [Price("6f0d603b", "serve", (STEP,), (CPU,), "a reason")])
    days = [day()], [day({CPU: 1, READ: 9})]
    assert worse(*days, commit="6f0d603b") == [(STEP, READ)]
    assert worse(*days, commit="118482cb") == [(STEP, CPU), (STEP, READ)]
    text = report([Comparison("sqlite-serve", "6f0d603b", *days)])
    assert "accepted: sqlite-serve, moved parent: CPU rose from 0.00 to 1.00 s" in text
    assert "WORSE: sqlite-serve, moved parent: read rose from 0.00 to 9.00 MB" in text
