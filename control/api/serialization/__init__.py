"""Encoding and decoding of objects as JSON and YAML. The public interface is codec.py."""
