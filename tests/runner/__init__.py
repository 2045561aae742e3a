"""Runs the scripts of the catalogue under pytest, and applies the rules of the tiers to every test."""
