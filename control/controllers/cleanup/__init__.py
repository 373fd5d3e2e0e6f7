"""The garbage collectors for dependent objects and for pods, and the reset of stale pod conditions."""
