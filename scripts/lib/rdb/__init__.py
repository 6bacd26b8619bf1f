"""The parts of scripts/rdb.

data        values of every type and encoding, random writes, and the comparison of two servers
scenarios   what is checked
"""
