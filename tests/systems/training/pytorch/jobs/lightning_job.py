"""A Lightning job with validation, which saves after each epoch."""

import argparse
import os

import lightning
import torch
from torch.utils.data import DataLoader, TensorDataset

parser = argparse.ArgumentParser()
parser.add_argument("--batch", type=int, default=4)
options = parser.parse_args()


class Regression(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.linear = torch.nn.Linear(4, 1)

    def training_step(self, batch, _index):
        return torch.nn.functional.mse_loss(self.linear(batch[0]), batch[1])

    def validation_step(self, batch, index):
        self.log("loss", self.training_step(batch, index), sync_dist=True)

    def configure_optimizers(self):
        return torch.optim.AdamW(self.parameters(), lr=0.05)


lightning.seed_everything(0)
dataset = TensorDataset(torch.randn(24, 4), torch.randn(24, 1))
saver = lightning.pytorch.callbacks.ModelCheckpoint("output", save_last=True)
trainer = lightning.Trainer(
    accelerator="cpu",
    devices=int(os.environ["WORLD_SIZE"]),
    strategy="ddp",
    max_epochs=2,
    logger=False,
    callbacks=[saver],
)
last = "output/last.ckpt" if os.path.exists("output/last.ckpt") else None
trainer.fit(Regression(), DataLoader(dataset, options.batch, shuffle=True), DataLoader(dataset, 8), ckpt_path=last)
