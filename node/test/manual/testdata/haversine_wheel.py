"""Writes a stand-in for the package haversine into a folder, so that the tutorial's test needs no index."""

import os
import sys
import zipfile

CODE = """
from math import asin, cos, radians, sin, sqrt

def haversine(a, b):
    lat1, lon1, lat2, lon2 = map(radians, (*a, *b))
    return 2 * 6371.0088 * asin(sqrt(sin((lat2 - lat1) / 2) ** 2 + cos(lat1) * cos(lat2) * sin((lon2 - lon1) / 2) ** 2))
"""
FILES = {
    "haversine.py": CODE,
    "haversine-0.dist-info/METADATA": "Metadata-Version: 2.1\nName: haversine\nVersion: 0\n",
    "haversine-0.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "haversine-0.dist-info/RECORD": "",
}

os.makedirs(sys.argv[1], exist_ok=True)
with zipfile.ZipFile(os.path.join(sys.argv[1], "haversine-0-py3-none-any.whl"), "w") as wheel:
    for name, text in FILES.items():
        wheel.writestr(name, text)
