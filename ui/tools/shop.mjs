// Runs the shop cluster of the browser tests until Ctrl-C. Usage: WEFT=../target/debug/weft npm run shop
import { Machines } from "../e2e/cluster/machines.mjs";
import { startShop } from "../e2e/cluster/shop.mjs";

const { ui, token, readerToken } = await startShop(new Machines());
console.log(`${ui}\ntoken that may do everything: ${token}\ntoken that may read web and api: ${readerToken}`);
