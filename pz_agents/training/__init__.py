"""The run that all algorithms share: settings, presets, checkpoints, metrics and schedules."""
