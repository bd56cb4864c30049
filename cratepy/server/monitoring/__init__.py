"""What a node reports to operators: ``logs`` formats log lines, ``metrics`` serves Prometheus metrics, ``traces``
exports spans, and ``slow_statements`` logs slow statements. The modules are independent of each other.
"""
