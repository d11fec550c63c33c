// After two seconds, the member ends in the way that its argument names.
console.log("ready");
setTimeout(() => {
  if (process.argv[2] === "exits") {
    console.error("lost the quorum");
    process.exit(1);
  }
  throw new Error("invariant broken: term 7 follows 9");
}, 2000);
