"""redis-py with TLS: PORT DIRECTORY [CERTIFICATE]"""
import sys

import redis

port, directory, names = int(sys.argv[1]), sys.argv[2], sys.argv[3:]
tls = {"host": "127.0.0.1", "ssl": True, "ssl_ca_certs": f"{directory}/ca.crt", "ssl_check_hostname": True}
for name in names:
    tls.update(ssl_certfile=f"{directory}/{name}.crt", ssl_keyfile=f"{directory}/{name}.key")
for client in redis.Redis(port=port, **tls), redis.Redis(port=port, db=1, **tls), redis.RedisCluster(port=port + 100, **tls):
    for power in range(24):
        value = bytes([power]) * 2**power
        assert client.set(f"py:{power}", value) and client.getdel(f"py:{power}") == value
