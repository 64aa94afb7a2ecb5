"""The benchmark of small machines takes its program from the README."""

from benchmarks.low_memory import shop_example


def test_the_example_prints_the_line_that_the_benchmark_waits_for():
    source = shop_example()

    compile(source, "shop.py", "exec")
    assert 'print("billing", order)' in source
