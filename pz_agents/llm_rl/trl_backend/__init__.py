"""``backend=trl``: TRL and accelerate hold the models of a run, in place of pz's learner.

TRL's ``GRPOTrainer`` loads the policy and its reference, adds LoRA, builds the optimizer, starts
vLLM and syncs its weights. accelerate wraps the policy in DDP or FSDP2, and torch's distributed
checkpoint saves it. The episodes, the credit rule, the loss and the order of a step are those of
any other run, so TRL's own loop is not used. No private method of TRL is called.

Read ``trainer.py`` first. ``arguments.py`` says what is refused.
"""
