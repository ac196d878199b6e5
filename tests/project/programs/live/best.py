"""Lightning tests the best checkpoint on all ranks, after only rank 0 has saved it."""

import os

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch.utils.data import DataLoader


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.zeros(()))

    def training_step(self, x):
        return ((self.slope - 3) * x).square().mean()

    def validation_step(self, x):
        # It is best in the middle of the training.
        self.log("distance", (self.slope - 2).abs(), sync_dist=True)

    def test_step(self, x):
        self.log("slope", self.slope.detach(), sync_dist=True)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.2)


data = DataLoader(torch.linspace(0, 1, 64), batch_size=64)
trainer = lightning.Trainer(
    accelerator="cpu",
    strategy="ddp",
    num_nodes=int(os.environ.get("ZG_NODES", 1)),
    max_epochs=15,
    callbacks=[ModelCheckpoint(monitor="distance")],
    enable_progress_bar=False,
)
trainer.fit(Line(), data, data)
(metrics,) = trainer.test(ckpt_path="best", dataloaders=data, verbose=False)
if trainer.is_global_zero:
    print(f"result: {metrics['slope']:.4f}")
