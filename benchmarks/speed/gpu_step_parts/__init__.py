"""The parts of ``gpu_step.py``: its works, its models, and one module for each trainer."""
