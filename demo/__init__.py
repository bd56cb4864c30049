"""The demo: three nodes on loopback, the New York flights of 2013, and a tour of queries over both protocols."""
