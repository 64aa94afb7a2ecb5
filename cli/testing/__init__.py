"""Server side of `chronik.testing`: starts nodes for tests of other programs and injects faults.

`helper` is a process that serves one test process over a socket pair. `clusters` starts nodes as forks of it and stops them. `node` runs inside such
a node, with `faults`. An ordinary node never imports this package.
"""
