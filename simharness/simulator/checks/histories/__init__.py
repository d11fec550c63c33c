"""Judges what clients saw: is there an order of their operations that explains all results?"""
