"""Checks that the files in deploy/systemd work on systemd 239 (RHEL 8), the oldest supported version.

python3 -m tests.python.systemd                     checks the files; needs neither systemd nor root
python3 -m tests.python.systemd --downgrade FOLDER  writes the services as systemd 239 interprets them, for a newer systemd
"""
