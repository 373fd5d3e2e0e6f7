"""Applies and deletes the objects of an application, and decides which ones it may touch."""
