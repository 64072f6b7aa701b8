"""Modules that the tests of several features share."""
