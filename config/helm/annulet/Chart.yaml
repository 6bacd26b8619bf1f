apiVersion: v2
name: annulet
description: An elastic cache cluster that speaks the Redis protocol
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.31.0-0"
keywords: [redis, valkey, cache]
