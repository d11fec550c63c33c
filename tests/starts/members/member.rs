// After two seconds, the member or one of its threads ends in the way that its argument names.
use std::{env, process, thread, time::Duration};

fn check() {
    panic!("invariant broken: term 7 follows 9");
}

fn main() {
    println!("ready");
    thread::sleep(Duration::from_secs(2));
    match env::args().nth(1).unwrap().as_str() {
        "exits" => {
            eprintln!("lost the quorum");
            process::exit(1);
        }
        "thread" => {
            thread::spawn(check);
            thread::sleep(Duration::from_secs(100));
        }
        _ => check(),
    }
}
