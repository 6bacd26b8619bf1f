"""What scripts/checks/apps --sentinel tells an application in Python. It gets no address of a master."""
import os

SENTINELS = [(os.environ["SENTINEL_HOST"], int(port)) for port in os.environ["SENTINEL_PORTS"].split(",")]
MASTER_NAME, DATABASE = os.environ["MASTER_NAME"], int(os.environ["QUEUE_DB"])
# The key of the list of jobs, and the prefix of the other keys.
QUEUE = os.environ["NAME"]
# How many jobs a worker waits for at the same time.
POPS = int(os.environ["POPS"])
# A client that gives up on a slow pop loses that job. By default redis-py gives up after 5 s.
TIMEOUT_S = 30
PASSWORD, SENTINEL_PASSWORD = os.environ.get("PASSWORD"), os.environ.get("SENTINEL_PASSWORD")
TLS = {"ssl": True, "ssl_ca_certs": os.environ["CA_FILE"], "ssl_check_hostname": True} if "CA_FILE" in os.environ else {}
