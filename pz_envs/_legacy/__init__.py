"""Keeps the programs and files of earlier releases of ``pz_envs`` working."""
