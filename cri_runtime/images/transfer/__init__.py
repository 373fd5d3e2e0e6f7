"""Moves images into and out of the store: pull, push, save and load."""
